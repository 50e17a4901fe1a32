"""A certificate for HTTPS at 127.0.0.1, of the same kind (P-256) for every system."""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime
from pathlib import Path

from ringstead.node.certificates import Authority
from ringstead.settings.cluster_key import write_private


def issue(certificate_file: Path, key_file: Path) -> ssl.SSLContext:
    """Write a new certificate and its key. Returns a client's context that trusts it."""
    authority = Authority(os.urandom(32))
    certificate, end, key = authority.for_clients(["127.0.0.1"], datetime.now(UTC)).partition("END CERTIFICATE-----\n")
    certificate_file.write_text(certificate + end)
    write_private(key_file, key)
    return ssl.create_default_context(cadata=authority.certificate())

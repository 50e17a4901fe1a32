"""The setting of an account or a container that makes the Swift dialect quote its objects' ETags. S3 always does."""

from __future__ import annotations

from typing import Final

from proxy.store.model import Metadata

QUOTED_ETAGS: Final = "sys:quoted-etags"
"""`True` or `False`. Without it a container follows its account, and an account the cluster's default."""


def quotes_etags(metadata: Metadata) -> bool | None:
    """What the metadata says; None where it says nothing."""
    value = metadata.get(QUOTED_ETAGS)
    return value == "True" if value else None

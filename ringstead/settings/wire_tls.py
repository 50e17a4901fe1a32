"""TLS between machines: it is on where a folder `tls` with a node's certificate lies beside the cluster key.

The files belong to the key, not to one service's settings: every process and command of a node must agree on it. TLS
encrypts, and proves the server's address. Both ends still prove the cluster key inside it.

Invariant: a certificate that is there but can't be used is an error, never a reason to send plaintext.
"""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from pathlib import Path

from ringstead.errors import ConfigError
from ringstead_common.tls import node_client_context, node_server_context


@dataclass(frozen=True)
class TlsFiles:
    """The certificates of the node whose cluster key is in `key_file`."""

    key_file: Path

    @property
    def folder(self) -> Path:
        return self.key_file.with_name("tls")

    @property
    def authority(self) -> Path:
        """The cluster's CA certificate. Public: clients need it."""
        return self.folder / "ca.pem"

    @property
    def node(self) -> Path:
        """Certificate and private key for connections from other nodes."""
        return self.folder / "node.pem"

    @property
    def https(self) -> Path:
        """Certificate and private key for clients."""
        return self.folder / "https.pem"


def client_context(key_file: Path) -> ssl.SSLContext | None:
    """Return the TLS context for connections to other nodes; None in a cluster without TLS. Raises ConfigError."""
    files = TlsFiles(key_file)
    if not files.node.exists():
        return None
    try:
        return node_client_context(files.authority)
    except OSError as error:
        raise _unusable(files.authority, error) from error


def server_context(
    key_file: Path, *, minimum_version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> ssl.SSLContext | None:
    """Return the TLS context for connections from other nodes; None in a cluster without TLS. Raises ConfigError."""
    files = TlsFiles(key_file)
    if not files.node.exists():
        return None
    try:
        return node_server_context(files.node, minimum_version=minimum_version)
    except OSError as error:
        raise _unusable(files.node, error) from error


def _unusable(path: Path, error: OSError) -> ConfigError:
    return ConfigError(f"{path}: {error.strerror or error}; restart the node to recreate the file")

"""TLS between machines: it is on where a folder `tls` with a node's certificate lies beside the cluster key.

The files belong to the key, not to one service's settings: every process and command of a node must agree on it. With a list
of nodes, both ends show their own certificates, and only those in the list count. Without one, TLS proves only the server's
address. Either way both ends prove the cluster key inside it. The contexts follow the files, so no process needs a restart.

Invariants:
- A certificate that is there but can't be used is an error, never a reason to send plaintext.
- A process that has seen a list never goes back to working without one.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringstead.errors import ConfigError
from ringstead.settings.connection_watch import ConnectionWatch
from ringstead.settings.followed_file import FollowedFile
from ringstead.settings.node_list import NodeList, followed_node_list, node_list_file
from ringstead_common.tls import ChangingContext, mutual_context, node_client_context, node_server_context

_CERTIFICATE_END: Final = "-----END CERTIFICATE-----\n"


@dataclass(frozen=True)
class TlsFiles:
    """The certificates of the node whose cluster key is in `key_file`."""

    key_file: Path

    @property
    def folder(self) -> Path:
        return self.key_file.with_name("tls")

    @property
    def authority(self) -> Path:
        """The cluster's CA certificate; during a rotation, the old one and the new one. Public: clients need it."""
        return self.folder / "ca.pem"

    @property
    def node(self) -> Path:
        """Certificate and derived private key for installers, and for other nodes while there is no list."""
        return self.folder / "node.pem"

    @property
    def https(self) -> Path:
        """Certificate and private key for clients."""
        return self.folder / "https.pem"

    @property
    def identity(self) -> Path:
        """The node's own certificate and random private key. It lies outside `folder`, which backups copy."""
        return self.key_file.with_name("identity.pem")

    @property
    def node_list(self) -> Path:
        return node_list_file(self.key_file)

    def own_certificate(self) -> str:
        """Return the certificate in `identity`, in PEM; empty if there is none. Raises ConfigError."""
        try:
            before, end, _ = self.identity.read_text(errors="replace").partition(_CERTIFICATE_END)
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise ConfigError(f"{self.identity}: {error.strerror}") from error
        return before + end if end else ""


class NodeContexts:
    """One end's TLS context for the files as they are now. The constructor raises ConfigError.

    A server that `takes_strangers` also admits callers without a certificate, and must check for itself what they may do.
    `prepare` is called with each new context.
    """

    def __init__(
        self,
        files: TlsFiles,
        *,
        is_server: bool,
        takes_strangers: bool = False,
        prepare: Callable[[ssl.SSLContext], None] = lambda context: None,
    ) -> None:
        self._files = files
        self._is_server = is_server
        self._takes_strangers = takes_strangers
        self._prepare = prepare
        self._nodes = followed_node_list(files.key_file)
        self._own = FollowedFile(files.identity, files.own_certificate)
        made_for = self.trust()
        self._made = (made_for, self._make(*made_for))

    def trust(self) -> tuple[NodeList | None, str]:
        """Return the list and the node's own certificate."""
        return self._nodes(), self._own()

    def present(self) -> ssl.SSLContext:
        """Return the context for a new connection. Raises OSError: no connection is better than one by an old list."""
        made_for, context = self._made
        trust = self.trust()
        if trust != made_for:
            try:
                context = self._make(*trust)
            except ConfigError as error:
                raise ssl.SSLError(ssl.SSL_ERROR_SSL, str(error)) from error
            self._made = (trust, context)
        return context

    def watched(self) -> ssl.SSLContext:
        """Return a context that follows the files, and whose connections end when their peer is shut out."""
        watch = ConnectionWatch(self.trust, takes_strangers=self._takes_strangers)
        prepare = self._prepare

        def prepare_and_attach(context: ssl.SSLContext) -> None:
            prepare(context)
            watch.attach(context)

        self._prepare = prepare_and_attach
        watch.attach(self._made[1])
        return ChangingContext.of(self.present)

    def _make(self, nodes: NodeList | None, own: str) -> ssl.SSLContext:
        files = self._files
        path = files.identity if nodes is not None else files.node if self._is_server else files.authority
        try:
            if nodes is None:
                context = node_server_context(path) if self._is_server else node_client_context(path)
            else:
                trusted = "".join({own, nodes.authority, *nodes.certificates.values()})
                takes_strangers = self._takes_strangers or nodes.takes_strangers
                context = mutual_context(path, trusted, is_server=self._is_server, takes_strangers=takes_strangers)
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or error
            raise ConfigError(f"{path}: {reason}; restart the node to recreate the file") from error
        self._prepare(context)
        return context


def client_context(key_file: Path) -> ssl.SSLContext | None:
    """Return the TLS context for connections to other nodes; None in a cluster without TLS. Raises ConfigError."""
    return _context(TlsFiles(key_file), is_server=False)


def server_context(key_file: Path) -> ssl.SSLContext | None:
    """Return the TLS context for connections from other nodes; None in a cluster without TLS. Raises ConfigError."""
    return _context(TlsFiles(key_file), is_server=True)


def _context(files: TlsFiles, *, is_server: bool) -> ssl.SSLContext | None:
    if not files.node.exists() and not files.node_list.exists():
        return None
    return NodeContexts(files, is_server=is_server).watched()

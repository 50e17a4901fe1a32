"""The real way to other nodes' agents, and the TLS context of an agent's own port."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ringstead.node import protocol
from ringstead.node.certificates import fingerprint
from ringstead.node.keys.exchange import STANDING, Exchange, Request
from ringstead.node.keys.files import KeyFiles
from ringstead.node.record import Member
from ringstead.settings.node_list import Address
from ringstead.settings.wire_tls import NodeContexts, TlsFiles
from ringstead_common.tls import node_server_context, unchecked_context


class TlsCaller:
    """The `Caller` of the node with this cluster key. Raises ConfigError."""

    def __init__(self, key_file: Path) -> None:
        self._contexts = NodeContexts(TlsFiles(key_file), is_server=False)
        self._proof = protocol.member_proof(key_file)

    async def ask(self, address: Address, build: Callable[[str], Request], *, as_member: bool) -> tuple[str, Request]:
        """See `Caller`."""

        def with_proof(peer: str) -> Request:
            request = build(peer)
            return request if request["do"] == STANDING else {**request, "proof": self._proof}

        if as_member:
            context = self._contexts.present()
        else:
            context = unchecked_context(minimum_version=ssl.TLSVersion.TLSv1_3)
        return await protocol.ask_agent(*address, context, with_proof)


def exchange_of(key_file: Path, member: Member | None = None) -> Exchange:
    """Return the exchange of the node with this cluster key. Raises ConfigError."""
    return Exchange(KeyFiles(key_file, member), TlsCaller(key_file))


def agent_context(key_file: Path) -> ssl.SSLContext:
    """Return the context of an agent's port, where joining machines call without a certificate. Raises ConfigError.

    A token from before the list pins the derived key. Its holder names the pin, and is shown that key.
    """
    files = TlsFiles(key_file)

    def choose(connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        with suppress(OSError, ValueError):
            if name and name == protocol.pin_name(bytes.fromhex(fingerprint(files.node.read_text()))):
                connection.context = node_server_context(files.node)

    def prepare(context: ssl.SSLContext) -> None:
        context.sni_callback = choose

    return NodeContexts(files, is_server=True, takes_strangers=True, prepare=prepare).watched()

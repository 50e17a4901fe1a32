"""A connection to a server's screen: HTTP CONNECT to the host that runs it, then RFB (xapi, `console.ml`).

The request carries our session, so the host's certificate is checked like that of every other connection to the pool.
"""

from __future__ import annotations

import ssl
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import trio

from scheduler.drivers.hypervisor import Refused, TryAgain, Unreachable
from scheduler.xen.api.settings import Address
from scheduler.xen.pool.context import Context
from scheduler.xen.verbs.servers import Servers

CONNECT_S_MAX: Final = 20.0
HEAD_BYTES_MAX: Final = 8192


class Consoles:
    """The `ConsoleVerbs` of one pool."""

    def __init__(self, context: Context, servers: Servers) -> None:
        self._context = context
        self._servers = servers

    async def connect(self, server_id: str) -> trio.abc.Stream:
        location = urlsplit(await self._servers.console_url(server_id))
        master, session_id = await self._context.session.login()
        address = master.beside(location.netloc)
        request = f"CONNECT {location.path}?{location.query} HTTP/1.0\r\nCookie: session_id={session_id}\r\n\r\n"
        try:
            with trio.fail_after(CONNECT_S_MAX):
                stream = await self._context.follower.following_renewal(partial(self._verified, address))
                try:
                    await stream.send_all(request.encode())
                    await self._read_answer(stream)
                except BaseException:
                    await trio.aclose_forcefully(stream)
                    raise
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
            reason = str(error.__cause__ or error) or "no answer"
            raise Unreachable(
                f"pool {self._context.name}: the console at {address} cannot be reached: {reason}"
            ) from None
        return stream

    async def _verified(self, address: Address) -> trio.abc.Stream:
        trust = self._context.session.trust
        trust.check_scheme(address)
        if address.scheme != "https":
            return await trio.open_tcp_stream(address.host, address.port)
        try:
            return await self._secured(address, trust.context)
        except trio.BrokenResourceError as error:
            if not isinstance(error.__cause__, ssl.SSLCertVerificationError):
                raise
            return await self._secured(address, trust.fallback(address, error.__cause__))

    async def _secured(self, address: Address, context: ssl.SSLContext) -> trio.abc.Stream:
        trust = self._context.session.trust
        plain = await trio.open_tcp_stream(address.host, address.port)
        stream = trio.SSLStream(plain, context, server_hostname=address.host, https_compatible=True)
        try:
            await stream.do_handshake()
            trust.check(address, context, stream.getpeercert(binary_form=True))
        except BaseException:
            await trio.aclose_forcefully(plain)
            raise
        return stream

    async def _read_answer(self, stream: trio.abc.Stream) -> None:
        """A byte at a time: what follows the head is the viewer's."""
        head, pool = b"", self._context.name
        while not head.endswith(b"\r\n\r\n"):
            byte = await stream.receive_some(1)
            if not byte or len(head) > HEAD_BYTES_MAX:
                raise Unreachable(f"pool {pool}: the console's host gave no answer")
            head += byte
        status = head.partition(b" ")[2][:3].decode("ascii", "replace")
        if status == "503":
            raise TryAgain(f"pool {pool} allows one viewer at a time, and somebody is at this console")
        if status != "200":
            raise Refused(f"pool {pool}: the console is refused with HTTP status {status}")

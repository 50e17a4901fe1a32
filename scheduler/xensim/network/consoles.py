"""Consoles of VMs over HTTP: `CONNECT /console?uuid=…`, and from then on RFB on the same connection.

As `console.ml` of xapi: `uuid` or `ref` is that of the console or of its VM, a session or password is needed, the VM runs on
the host that is asked, and with the pool's `limit_console_sessions` there is one client at a time.
"""

from __future__ import annotations

import trio

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.pool import Pool
from scheduler.xensim.model.screen import Screen
from scheduler.xensim.network.http import Cut, Exchange, Refused
from scheduler.xensim.network.rfb import BadClient, RfbServer

RECEIVE_BYTES = 64 << 10


def find_vm(pool: Pool, query: dict[str, str]) -> Row:
    """The VM whose console is asked for. Raises Refused."""
    name = query.get("uuid") or query.get("ref")
    for console in pool.database.rows("console"):
        vm = pool.database.find("VM", console["VM"])
        if vm is not None and name in (console.uuid, console.ref, vm.uuid, vm.ref):
            return vm
    raise Refused(404, "no console has that uuid or ref")


async def serve(pool: Pool, host: Row, exchange: Exchange) -> None:
    """Be a console until the client or the guest has gone. Raises Refused, and Cut at the end."""
    vm = find_vm(pool, exchange.query)
    if vm["power_state"] != "Running" or vm["resident_on"] != host.ref:
        raise Refused(500, "the VM does not run on this host")
    screen = screen_of(pool, vm)
    if pool.row["limit_console_sessions"] and screen.watchers:
        raise Refused(503, "somebody is at this console, and the pool allows one at a time")
    stream, early = await exchange.tunnel()
    watcher, talk = object(), _Talk(RfbServer(screen), early)
    screen.watchers[watcher] = talk.ring
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(talk.listen, stream)
            while watcher not in screen.gone and (said := await talk.next()) is not None:
                await stream.send_all(said)
            nursery.cancel_scope.cancel()
    except* (trio.BrokenResourceError, trio.ClosedResourceError):
        pass
    finally:
        del screen.watchers[watcher]
        screen.gone.discard(watcher)
    raise Cut


def screen_of(pool: Pool, vm: Row) -> Screen:
    return pool.screens.setdefault(vm.ref, Screen(str(vm["name_label"])))


class _Talk:
    """What goes over one console connection: one task listens, another one says all that is to be said."""

    def __init__(self, client: RfbServer, early: bytes) -> None:
        self._client = client
        self._early = early
        self._answers = client.greeting()
        self._event = trio.Event()
        self._event.set()
        self._over = False

    def ring(self) -> None:
        """Signal that there may be something to say."""
        self._event.set()

    async def next(self) -> bytes | None:
        """Wait until there may be something to say; what it is, and None when the client has gone."""
        await self._event.wait()
        self._event = trio.Event()
        said = self._answers + self._client.update()
        self._answers = b""
        return said if said or not self._over else None

    async def listen(self, stream: trio.abc.Stream) -> None:
        """Take in what the client says, until it leaves or talks nonsense."""
        data = self._early
        try:
            while True:
                self._answers += self._client.receive(data)
                self.ring()
                data = bytes(await stream.receive_some(RECEIVE_BYTES))
                if not data:
                    return
        except BadClient:
            return
        finally:
            self._over = True
            self.ring()

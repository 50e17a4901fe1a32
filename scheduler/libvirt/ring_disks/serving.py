"""What the disk service and its workers have in common: a `Node` on real sockets and files, and the steps of its end."""

from __future__ import annotations

import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.channel import Channel, answer
from scheduler.libvirt.master_keys import LoadMasterKeys
from scheduler.libvirt.ring_disks.clients import Clients, PassOn
from scheduler.libvirt.ring_disks.fetching import Origins
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.handlers import Handlers
from scheduler.libvirt.ring_disks.keys import DiskKeys
from scheduler.libvirt.ring_disks.network import Sockets, work_of
from scheduler.libvirt.ring_disks.node import Machine, Node
from scheduler.libvirt.wire import Access, Call

STOP_S_MAX: Final = 2.0
"""The timeout for each step of an orderly end: the writers, the announcement, the copies' connections, the stamps."""
SWITCH_S: Final = 0.0005
"""How long one thread keeps the interpreter from another. A copy's thread needs it after each system call."""


@dataclass(frozen=True)
class Work:
    """What a process has done for one set, in units of `work_of`. The counts restart with a new writer or connection."""

    as_writer: int = 0
    as_copy: int = 0


@dataclass(frozen=True)
class Surroundings:
    """What a process needs to know of its host."""

    name: str
    access: Access
    boot: str
    folder: Callable[[str, str], Folder]
    load_master_keys: LoadMasterKeys
    origins: Origins


class Serving:
    """One process's node, connections and NBD clients. It is an `Answering`."""

    def __init__(self, host: Surroundings, make_node: Callable[[Machine], Node], pass_on: PassOn) -> None:
        sys.setswitchinterval(SWITCH_S)
        self.name = host.name
        self.access = host.access
        self.sockets = Sockets(host.access, lambda sr: self.node.stores.get(sr))
        blocking = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
        soon = partial(_call_soon, trio.lowlevel.current_trio_token())
        keys = DiskKeys(partial(blocking, host.load_master_keys))
        machine = Machine(self.sockets, host.folder, blocking, soon, host.boot, Random(), time.time, keys, host.origins)
        self.node: Node = make_node(machine)
        self.node.nursery.start_soon(self.sockets.kept.run)
        self.clients = Clients(self.node, pass_on)

    def error_of(self, error: OSError) -> HypervisorError:
        """Return the error that a caller gets for an OSError of this process."""
        return Refused(f"the disk service of host {self.name}: {error.strerror or error}")

    def changed(self) -> None:
        """Do nothing after a call that has changed something. The node notices its own changes."""

    def answering(self, table: Handlers) -> Callable[[trio.abc.Stream], Awaitable[None]]:
        """Return what answers the calls of one connection with these handlers."""

        async def handle(serving: Serving, call: Call[Any], channel: Channel) -> Any:
            channel.progress(0.0)  # so that heartbeats reach the caller
            return await table[type(call)](serving.node, call)

        handlers: Mapping[type[Call[Any]], Any] = dict.fromkeys(table, handle)
        return partial(answer, self, handlers)

    def work(self) -> dict[str, Work]:
        """Return by set what this process's present writers and connections have done."""
        as_copy = self.sockets.work()
        streams = {group: opened.writer.stream for group, opened in self.node.opened.items()}
        as_writer = {group: work_of(stream.request_count, stream.position) for group, stream in streams.items()}
        groups = (as_writer.keys() | as_copy.keys()) - {""}
        return {group: Work(as_writer.get(group, 0), as_copy[group]) for group in groups}

    def close_writers_soon(self) -> None:
        """Have all writers closed in STOP_S_MAX, so that the process's end cannot hang.

        A change that waits for its copies cannot be cancelled. Only the end of its writer ends it.
        """

        async def close() -> None:
            await trio.sleep(STOP_S_MAX)
            for opened in list(self.node.opened.values()):
                self.node.close(opened)

        self.node.nursery.start_soon(close)

    async def release_writers(self) -> None:
        """Release the write locks, so that backups stay incremental."""
        async with trio.open_nursery() as nursery:
            for opened in self.node.opened.values():
                nursery.start_soon(self.node.release, opened)

    async def close_copies(self, for_peers_s: float) -> None:
        """End the node's tasks, give other hosts' writers that long to leave, and store the stamps.

        The next start then compares nothing.
        """
        blocking = self.node.machine.blocking
        self.node.nursery.cancel_scope.cancel()
        await blocking(partial(self.sockets.await_writers, for_peers_s))
        with trio.move_on_after(2 * STOP_S_MAX):
            await blocking(partial(self.sockets.close, STOP_S_MAX))
            for store in list(self.node.stores.values()):
                await blocking(partial(store.clean_regions, everything=True))


async def run_shielded(*, task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a shielded nursery for the writers, which must outlast the process's cancellation in order to end properly."""
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()


def _call_soon(token: trio.lowlevel.TrioToken, function: Callable[[], None]) -> None:
    """Have the event loop run a function, from any thread. After the loop's end, nothing happens."""
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(function)

"""How a process gives a set up, and how the next one takes it. The same steps lend a set and take it back.

Problem: a copy whose connection just breaks is left out and must be repaired.

Idea: the writer leaves in order first, so that all copies are equal. One on this host releases its write lock, and the next
process holds an election. One on another host pauses between two epochs, until the copy has arrived.

Invariants:
- A set is given up only while all its copies are current, or while it has no writer.
- A step that takes too long raises TryAgain, and leaves the set where it was.
- Only the guest's wait depends on all this. Safety rests on the epochs alone.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError, TryAgain
from scheduler.libvirt.ring_disks.calls import PauseWriter
from scheduler.libvirt.ring_disks.node import Node, OpenSet
from scheduler.libvirt.ring_disks.serving import Serving

HOLD_S_MAX: Final = 2.0
"""How long a handover may hold a guest's requests."""
_PAUSE_S_MAX: Final = 4.0
"""A writer goes on after that even if the moving copy's host has died. It covers the loading too."""
_SYNC_S_MAX: Final = 30.0
"""For the syncs beforehand, which hold nothing."""
TOO_SLOW: Final = "TOO_SLOW"
"""The code of a TryAgain after a timeout."""

log = structlog.get_logger("scheduler.disks")


@contextmanager
def moving(serving: Serving, group: str) -> Iterator[None]:
    """Hold a set's clients, steps and new connections within the block."""
    node = serving.node
    began_s = trio.current_time()
    node.moving.add(group)
    serving.clients.wake(group)
    try:
        yield
    finally:
        node.moving.discard(group)
        serving.clients.wake(group)
        node.listing_changed()
        log.debug("a handover has ended", group=group, held_s=round(trio.current_time() - began_s, 3))


@contextmanager
def _within(timeout_s: float) -> Iterator[None]:
    """Raise TryAgain if the block takes longer."""
    with trio.move_on_after(timeout_s) as scope:
        yield
    if scope.cancelled_caught:
        raise TryAgain("it takes too long", TOO_SLOW)


def _require_settled(opened: OpenSet) -> None:
    """Raise TryAgain unless a writer has all its copies current and with room, and neither repairs nor scrubs."""
    writer = opened.writer
    is_whole = writer.is_serving and set(writer.current) == set(writer.record.stores)
    if not is_whole or writer.is_working or writer.waits_for_room or opened.claiming.locked():
        raise TryAgain("its writer has other work")


async def _flush(opened: OpenSet) -> None:
    """Flush a settled writer's stream, so that the copies have little to sync afterwards. Raises TryAgain."""
    _require_settled(opened)
    stream = opened.writer.stream
    if stream.has_unflushed:
        with _within(_SYNC_S_MAX):
            await stream.wait(stream.flush)
    _require_settled(opened)


def require_free_stores(node: Node) -> None:
    """Raise TryAgain while a store is locked. Each attempt at a handover would hold the guest, and leave a thread."""
    if any(store.is_locked for store in node.stores.values()):
        raise TryAgain("a drive is busy or hangs")


async def sync_copies(node: Node, group: str) -> None:
    """Sync most of what a handover must sync, while the guest goes on. Raises TryAgain."""
    require_free_stores(node)
    with _within(_SYNC_S_MAX):
        for store in list(node.stores.values()):
            await node.machine.blocking(partial(store.sync, group))
    if group in node.opened:
        await _flush(node.opened[group])


def require_no_steps(serving: Serving, group: str) -> None:
    """Raise TryAgain if more than clients and a merge use a set's writer. The clients would have to wait for that."""
    opened = serving.node.opened.get(group)
    client_count = sum(each.uses_writer for each in serving.clients.exports() if each.opening.group == group)
    if opened is not None and opened.user_count > client_count + opened.is_busy:
        raise TryAgain("it is being changed")


async def pause_writer(node: Node, call: PauseWriter) -> None:
    """Pause or resume a set's writer, in whichever process it runs. Raises TryAgain."""
    if call.group in node.borrowers:
        with _within(_SYNC_S_MAX), suppress(trio.TooSlowError):
            return await node.borrowers[call.group].peer.call(call)
        raise TryAgain("the process that has the disk does not answer")
    if not call.for_s:
        node.resume(call.group)
        return None
    opened = node.opened.get(call.group)
    if opened is None:
        raise TryAgain("its writer has ended")
    await _flush(opened)
    if call.group in node.moving:
        raise TryAgain("its writer is moving")
    node.pause(opened, min(call.for_s, _PAUSE_S_MAX))
    return None


@asynccontextmanager
async def other_writer_paused(node: Node, group: str) -> AsyncIterator[None]:
    """Keep the set's writer from its copies within the block, if another host runs it. Raises TryAgain.

    Enter it before `moving`: the writer flushes first, and may need a new connection to this host for that.
    """
    found = node.catalog.groups.get(group)
    if found is None or found.writer in ("", node.host):
        yield
        return

    async def resume() -> None:
        """End the pause. If that fails, it ends by itself."""
        with suppress(HypervisorError, trio.TooSlowError):
            await node.peer(found.writer).call(PauseWriter(group, 0.0))

    try:
        await node.peer(found.writer).call(PauseWriter(group, _PAUSE_S_MAX))
    except (HypervisorError, trio.TooSlowError) as error:
        raise TryAgain(f"its writer does not pause: {error}") from error
    try:
        yield
    finally:
        node.nursery.start_soon(resume)


async def give_up(serving: Serving, group: str) -> None:
    """End a moving set's writer in order, and unload its copies. Raises TryAgain, and then still has the set."""
    node = serving.node
    stores = list(node.stores.values())
    try:
        with _within(HOLD_S_MAX):
            await _end_writer(serving, group)
            await node.changed.until(lambda: not any(store.status(group).writer for store in stores))
            for store in stores:
                await node.machine.blocking(partial(store.clean, group))
        node.lent_copies.add(group)
        with trio.CancelScope(shield=True):  # it does not wait for a disk
            for store in stores:
                if not await node.machine.blocking(partial(store.unload, group)):
                    raise TryAgain("its copy is in use")
    except TryAgain:
        await take(node, group)
        raise


async def _end_writer(serving: Serving, group: str) -> None:
    """Let the set's clients and steps finish their requests, release its write lock, and count it as lent."""
    node = serving.node
    if group in node.opened:
        _require_settled(node.opened[group])

    def is_unused() -> bool:
        """Tell whether nothing but a merge uses the writer. The next process takes that up again."""
        opened = node.opened.get(group)
        return serving.clients.have_stopped(group) and (opened is None or opened.user_count <= opened.is_busy)

    await node.changed.until(is_unused)
    node.lent.add(group)
    opened = node.opened.get(group)
    if opened is None:
        return
    released = trio.Event()

    async def release() -> None:
        """Release the lock. That cannot be cancelled, so it has a task of its own."""
        await node.release(opened)
        released.set()

    async with opened.claiming:
        node.nursery.start_soon(release)
    await released.wait()
    node.close(opened)


async def take(node: Node, group: str) -> None:
    """Make a set this process's own, and load its copies. No other process may have them.

    It waits for HOLD_S_MAX at most. A drive that takes longer finishes in the background.
    """
    node.lent.discard(group)
    if group not in node.lent_copies:
        return
    node.lent_copies.remove(group)
    loaded = trio.Event()

    async def load() -> None:
        async with trio.open_nursery() as nursery:
            for store in node.stores.values():
                nursery.start_soon(node.machine.blocking, partial(store.load, group))
        loaded.set()

    node.nursery.start_soon(load)
    with trio.move_on_after(HOLD_S_MAX):
        await loaded.wait()

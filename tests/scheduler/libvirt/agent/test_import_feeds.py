"""How a file reaches its import across breaks, and how many imports run."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
import trio.testing
import xxhash

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.agent.import_feeds import RESUME_S, RUNNING_MAX, SILENCE_S, Feeds
from scheduler.libvirt.calls.imports import Arrived, ImportDisks, PauseImport

FILE = b"0123456789"
CALL = ImportDisks("web", "fingerprint", len(FILE), "demo", can_resume=True)
PAUSE = PauseImport("web", "fingerprint", len(FILE))


class Process:
    """Stands for the socket of an import's process, and takes three bytes at a time."""

    def __init__(self):
        self.data = b""
        self.is_closed = False

    async def send(self, data):
        await trio.lowlevel.checkpoint()
        self.data += bytes(data[:3])
        return len(data[:3])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_closed = True


def sender(data, *, breaks=False):
    """A connection that has brought these bytes, and then breaks or stays silent."""
    stream = trio.testing.MemoryReceiveStream()
    stream.put_data(data)
    if breaks:
        stream.put_eof()
    return stream


async def start(nursery, feeds, call, source):
    """Run an import as the agent does, until it waits."""
    process = Process()

    async def run():
        with feeds.feeding(call, source) as feed:
            async with feeds.turns.turn(call.project):
                await feed.run(process)
            feed.damage = "" if process.data == FILE else None

    nursery.start_soon(run)
    await trio.testing.wait_all_tasks_blocked()
    return process


@pytest.mark.parametrize("breaks", [False, True])
async def test_the_next_sender_goes_on_where_the_last_one_ended(autojump_clock, nursery, breaks):
    """Also if that one's connection stays open. Another file, or another beginning, is not mixed in."""
    feeds = Feeds()
    process = await start(nursery, feeds, CALL, sender(FILE[:4], breaks=breaks))
    assert await feeds.pause(replace(PAUSE, fingerprint="other")) == Arrived()
    arrived = await feeds.pause(PAUSE)
    assert arrived == Arrived(4, xxhash.xxh3_128_hexdigest(FILE[:4]))
    with pytest.raises(TryAgain):
        await feeds.resume(replace(CALL, after=replace(arrived, digest="other")), sender(b"abcdef"))
    assert await feeds.resume(replace(CALL, after=arrived), sender(FILE[4:] + b"more")) == ""
    assert (process.data, process.is_closed) == (FILE, True)


@pytest.mark.parametrize(("can_resume", "wait_s"), [(False, SILENCE_S), (True, SILENCE_S + RESUME_S)])
async def test_a_silent_sender_is_not_awaited_for_ever(autojump_clock, nursery, can_resume, wait_s):
    """Afterwards the file begins anew."""
    feeds = Feeds()
    process = await start(nursery, feeds, replace(CALL, can_resume=can_resume), sender(FILE[:4]))
    await trio.sleep(wait_s - 1)
    assert not process.is_closed
    await trio.sleep(2)
    assert (process.is_closed, await feeds.pause(PAUSE)) == (True, Arrived())


async def test_imports_take_turns_and_a_broken_one_gives_its_place_up(autojump_clock, nursery):
    """A project runs one at a time, and a host no more than its limit."""
    feeds, first = Feeds(), sender(FILE[:4])
    await start(nursery, feeds, CALL, first)
    same_project = await start(nursery, feeds, replace(CALL, server_id="twin"), sender(FILE))
    others = [
        await start(nursery, feeds, replace(CALL, server_id=name, project=name), sender(FILE[:4]))
        for name in map(str, range(RUNNING_MAX))
    ]
    assert [bool(each.data) for each in (same_project, others[0], others[-1])] == [False, True, False]
    first.put_eof()
    await trio.testing.wait_all_tasks_blocked()
    assert others[-1].data == FILE[:4]


async def test_a_broken_import_keeps_a_place_that_nobody_could_use(autojump_clock, nursery):
    """The import that waits is behind another one of its own project. A third project's would get the place."""
    feeds = Feeds()
    broken = await start(nursery, feeds, CALL, sender(FILE[:4], breaks=True))
    for name in ("first", "second"):
        await start(nursery, feeds, replace(CALL, server_id=name, project="other"), sender(FILE[:4]))
    await trio.sleep(SILENCE_S / 2)
    assert not broken.is_closed
    third = await start(nursery, feeds, replace(CALL, server_id="third", project="third"), sender(FILE))
    await trio.sleep(2)
    assert (broken.is_closed, third.data) == (True, FILE)


@pytest.mark.parametrize(
    ("piece_bytes", "disk_s", "waiting", "gives_way"),
    [(1, 0, "third", True), (1, 0, "other", False), (8 << 20, 0, "third", False), (1, 600, "third", False)],
)
async def test_a_slow_sender_gives_its_place_up(autojump_clock, nursery, piece_bytes, disk_s, waiting, gives_way):
    """Only to an import that can use it, and not because the host's own disks are slow. A piece comes each minute."""
    feeds, source, failures = Feeds(), sender(b""), []
    call = replace(CALL, size_bytes=1 << 40)

    class Disks(Process):
        async def send(self, data):
            await trio.sleep(disk_s)
            return len(data)

    async def run():
        try:
            with feeds.feeding(call, source) as feed:
                async with feeds.turns.turn(call.project):
                    await feed.run(Disks())
        except TryAgain as error:
            failures.append(str(error))

    async def hold(project):
        async with feeds.turns.turn(project):
            await trio.sleep_forever()

    async def send_for(minutes):
        for _ in range(minutes):
            source.put_data(bytes(piece_bytes))
            await trio.sleep(60)

    nursery.start_soon(run)
    nursery.start_soon(hold, "other")
    await send_for(6)
    assert not failures
    process = await start(nursery, feeds, replace(CALL, server_id="next", project=waiting), sender(FILE))
    await send_for(6)
    line = "less than 30 MiB arrived in 5 minutes while another import waited; import the file over a faster connection"
    assert (failures, process.data) == (([line], FILE) if gives_way else ([], b""))

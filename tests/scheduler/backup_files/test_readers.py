"""The life of one reader in its host's agent."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest
import trio

pytest.importorskip("libvirt")

from scheduler.backup_files.dialogue import BadReply
from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import IDLE_S, WAIT_S
from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt.agent.file_readers.domain import reader_xml
from scheduler.libvirt.agent.file_readers.readers import QUESTIONS_MAX, REPLY_S_MAX, Reader


class Vm:
    """Boots and replies in a set time. A question for `/crash` ends it."""

    def __init__(self, boot_s: float = 0.0, reply_s: float = 1.0) -> None:
        self.boot_s, self.reply_s = boot_s, reply_s
        self.asked: list[str] = []
        self.is_running = False

    @asynccontextmanager
    async def boot(self, fetched: Callable[[int], None]) -> AsyncIterator[Vm]:
        self.is_running = True
        try:
            await trio.sleep(self.boot_s)
            fetched(7)
            yield self
        finally:
            self.is_running = False

    async def ask(self, question: Question) -> Reply:
        self.asked.append(question.path)
        await trio.sleep(self.reply_s)
        if question.path == "/crash":
            raise BadReply("it has crashed")
        return Reply(question.path, has_more=question.path == "/large")


def start(nursery: trio.Nursery, vm: Vm) -> Reader:
    reader = Reader("name")
    nursery.start_soon(reader.run, vm.boot)
    return reader


async def test_a_slow_reader_is_asked_once_and_ends_when_idle(nursery: trio.Nursery, autojump_clock: object) -> None:
    """Callers are told to ask again meanwhile."""
    reader = start(nursery, vm := Vm(boot_s=2.5 * WAIT_S))
    replies = [await reader.ask(Question("/etc")) for _ in range(3)]
    assert replies == [Reply(is_pending=True), Reply(is_pending=True), Reply("/etc", fetched_bytes=7)]
    await trio.sleep(IDLE_S - 1)
    assert (vm.asked, vm.is_running, reader.idle_s) == (["/etc"], True, IDLE_S - 1)
    await trio.sleep(2)
    assert (vm.is_running, reader.ended.is_set()) == (False, True)


@pytest.mark.parametrize(
    ("reply_s", "words"), [(2 * WAIT_S, "it has crashed"), (2 * REPLY_S_MAX, "did not reply in 15 minutes")]
)
async def test_a_failure_waits_for_its_caller(
    nursery: trio.Nursery, autojump_clock: object, reply_s: float, words: str
) -> None:
    """Otherwise a caller who asks again would start one failing reader after the other."""
    reader = start(nursery, vm := Vm(reply_s=reply_s))
    assert (await reader.ask(Question("/crash"))).is_pending
    await reader.ended.wait()
    assert reader.owes(Question("/crash"))
    with pytest.raises(Refused, match=words):
        await reader.ask(Question("/crash"))
    assert (reader.owes(Question("/crash")), vm.is_running) == (False, False)


async def test_questions_are_limited(nursery: trio.Nursery, autojump_clock: object) -> None:
    """Replies that nobody has collected make room."""
    reader = start(nursery, Vm(boot_s=100))
    for index in range(QUESTIONS_MAX):
        assert (await reader.ask(Question(f"/{index}"))).is_pending
    with pytest.raises(TryAgain, match="busy"):
        await reader.ask(Question("/more"))
    await trio.sleep(100)
    assert (await reader.ask(Question("/more"))).path == "/more"


async def test_a_reader_knows_of_an_unfinished_download(nursery: trio.Nursery, autojump_clock: object) -> None:
    """Listings change nothing about that."""
    reader = start(nursery, Vm())
    for path, is_download, is_downloading in (
        ("/large", False, False),
        ("/large", True, True),
        ("/small", False, True),
        ("/small", True, False),
    ):
        await reader.ask(Question(path, is_download))
        assert reader.is_downloading == is_downloading


def test_the_vm_has_only_read_only_disks_and_its_port() -> None:
    """It has no NIC, and no file that it could fill."""
    (devices,) = fromstring(reader_xml("name", "kvm", Path("/image"), Path("/sockets"), 2, None)).iter("devices")
    present = [each.tag for each in devices if each.get("model") != "none"]
    assert (present, len(devices.findall("disk/readonly"))) == (["disk", "disk", "channel"], 2)

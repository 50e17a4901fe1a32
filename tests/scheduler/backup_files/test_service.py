"""The controller's side of file readers: rights, places, limits and claims. The hosts' side is a stand-in."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from ringstead.api.core import rights
from scheduler.backup_files import bundle
from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import CLAIM_PREFIX, MEMORY_MIB, ReaderSpec, RunningReader
from scheduler.drivers.hypervisor import ImageSource, NextHost, TryAgain
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.backups import file_readers
from scheduler.lifecycle.backups.file_readers import FileReaders
from scheduler.records import store
from scheduler.records.types import ImageRecord
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.requests.images import RegisterImage
from scheduler.service.service import Caller
from scheduler.service.volume import backup_files
from tests.scheduler.site import MIB, Site, running_site

pytestmark = pytest.mark.slow

IMAGE = RegisterImage("reader", "raw", MIB, MIB, "reader", "md5", properties={bundle.PROPERTY: bundle.FORMAT})


class Hosts:
    """`FileReaderVerbs` for the hosts of a simulated pool. `readers` has each one's host and idle time, by backup."""

    def __init__(self, site: Site) -> None:
        link = self._link = site.tools.pools.links["p2"]
        link.hypervisor.file_readers = self
        self.live = {host.uuid for host in link.inventory.hosts}
        self.broken: set[str] = set()
        self.readers: dict[str, tuple[str, float]] = {}
        self.downloading: set[str] = set()

    def hosts(self) -> frozenset[str]:
        return frozenset(self.live if self._link.inventory else ())

    async def ask(self, host_id: str, spec: ReaderSpec, image: ImageSource, question: Question) -> Reply:
        if host_id in self.broken:
            raise NextHost("the file reader does not start")
        self.readers[spec.backup_id] = (host_id, 0.0)
        return Reply(problem="no such file", is_missing=True) if question.path == "/none" else Reply(question.path)

    async def running(self, host_id: str) -> tuple[RunningReader, ...]:
        idle_times = {key: idle_s for key, (host, idle_s) in self.readers.items() if host == host_id}
        return tuple(RunningReader(key, idle_s, key in self.downloading) for key, idle_s in idle_times.items())

    async def stop(self, host_id: str, backup_id: str) -> None:
        del self.readers[backup_id]

    def idle(self, backup_id: str, idle_s: float) -> None:
        self.readers[backup_id] = (self.readers[backup_id][0], idle_s)


def read(name: str = "one", path: str = "/etc", project: str = "demo") -> ReadBackupFiles:
    return ReadBackupFiles(name, project, Question(path))


def claimed(site: Site) -> dict[str, str]:
    """The host of each reader's claim, by backup."""
    claims = [each for each in site.tools.claims.all() if each.owner.startswith(CLAIM_PREFIX)]
    assert all(each.host.memory_mib >= MEMORY_MIB and not each.project for each in claims)
    return {each.owner.removeprefix(CLAIM_PREFIX): each.host.host_id for each in claims}


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    async with running_site(tmp_path, rights.may) as made:
        made.tools.images.objects |= {"reader": b"", "ours": b""}
        await made.volume("data")
        await made.backup("one", volume="data")
        yield made


async def test_what_is_missing_is_named(site: Site) -> None:
    """A libvirt host, the cloud's own image, a finished upgrade, a sensible path, and a member's rights."""
    assert "needs a libvirt host with QEMU" in await site.refused(read())
    Hosts(site)
    image = await site.ask(IMAGE)
    with site.engine.begin() as connection:
        store.change(connection, ImageRecord, image.id, project="demo")
    assert "`ringstead backup files-image`" in await site.refused(read())
    await site.ask(replace(IMAGE, name="ours", object_name="ours"))
    readers = site.controller.file_readers
    site.controller.file_readers = FileReaders(replace(site.tools, has_format_5=lambda: False))
    assert "after `ringstead upgrade finish`" in await site.refused(read())
    site.controller.file_readers = readers
    assert "no NUL" in await site.refused(read(path="/\\x00"))
    assert "name a file system" in await site.refused(ReadBackupFiles("one", "demo", Question("/", is_download=True)))
    for caller, request, kind in (
        (rights.Reader("rita", "demo"), read(), ErrorKind.FORBIDDEN),
        (Caller("mallory", "other"), read(), ErrorKind.FORBIDDEN),
        (Caller("mallory", "other"), read(project="other"), ErrorKind.NOT_FOUND),
    ):
        with pytest.raises(ServiceError) as caught:
            await site.service.ask(caller, request)
        assert (caught.value.kind, claimed(site)) == (kind, {})
    assert (await site.service.ask(Caller("alice", "demo"), read())).path == "/etc"
    assert await site.refused(read(path="/none")) == "no such file"


async def test_the_claim_follows_the_reader(site: Site) -> None:
    """A new controller finds it, even before its first look at the pools. It moves and ends with the reader."""
    hosts = Hosts(site)
    await site.ask(IMAGE)
    await site.ask(read())
    ((backup_id, first),) = claimed(site).items()
    site.controller.file_readers = FileReaders(site.tools)
    await site.controller.file_readers.sweep()
    site.tools.pools.links["p2"].inventory = None
    await site.ask(read())
    assert (claimed(site), await site.leftovers()) == ({backup_id: first}, [])
    hosts.broken.add(first)
    await site.ask(read())
    assert claimed(site) == {backup_id: hosts.readers[backup_id][0]} != {backup_id: first}
    hosts.readers.clear()
    await site.controller.file_readers.sweep()
    assert claimed(site) == {}
    hosts.broken |= hosts.live
    assert (await site.refused(read()), claimed(site)) == ("the file reader does not start", {})


@pytest.mark.parametrize("limit", ["PROJECT_READERS_MAX", "HOST_READERS_MAX"])
async def test_an_idle_reader_makes_room(site: Site, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    """While all are in use, a further backup is refused."""
    monkeypatch.setattr(file_readers, "PROJECT_READERS_MAX", 9)
    monkeypatch.setattr(file_readers, limit, 2)
    hosts = Hosts(site)
    hosts.live = {min(hosts.live)}
    await site.ask(IMAGE)
    two, three = [await site.backup(name, volume="data") for name in ("two", "three")]
    await site.ask(read("one"))
    await site.ask(read("two"))
    assert "reading the files of" in await site.refused(read("three"))
    hosts.readers[two.id] = (min(hosts.live), 60.0)
    await site.ask(read("three"))
    assert claimed(site).keys() == hosts.readers.keys()
    assert (len(hosts.readers), two.id in hosts.readers, three.id in hosts.readers) == (2, False, True)


async def test_a_late_failure_leaves_the_moved_claim(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two requests learn that a host has failed, one after the other has moved the reader."""
    hosts = Hosts(site)
    await site.ask(IMAGE)
    await site.ask(read())
    hosts.broken |= set(claimed(site).values())
    is_asked, is_moved = trio.Event(), trio.Event()

    async def ask(host_id: str, spec: ReaderSpec, image: ImageSource, question: Question) -> Reply:
        if question.path == "/late":
            is_asked.set()
            await is_moved.wait()
        return await Hosts.ask(hosts, host_id, spec, image, question)

    monkeypatch.setattr(hosts, "ask", ask)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.ask, read(path="/late"))
        await is_asked.wait()
        await site.ask(read())
        monkeypatch.delattr(FileReaders, "_release")
        is_moved.set()
    assert claimed(site) == {backup_id: host_id for backup_id, (host_id, _) in hosts.readers.items()}


async def with_two_readers(site: Site) -> tuple[Hosts, str, str]:
    """Fill the project's limit, and return the hosts and the two backups' ids. The backup `three` has no reader."""
    hosts = Hosts(site)
    await site.ask(IMAGE)
    for name in ("two", "three"):
        await site.backup(name, volume="data")
    for name in ("one", "two"):
        await site.ask(read(name))
    one, two = hosts.readers
    return hosts, one, two


async def test_a_reader_that_is_about_to_start_is_passed_over(site: Site) -> None:
    """Its host does not list it while the image arrives. The idle one makes room."""
    hosts, one, two = await with_two_readers(site)
    del hosts.readers[one]
    hosts.idle(two, 60.0)
    with site.controller.file_readers._in_use(one):
        await site.ask(read("three"))
    assert (one in claimed(site), two in claimed(site)) == (True, False)


async def test_a_reader_that_does_not_end_holds_nobody_up(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """It keeps its claim."""
    hosts, one, two = await with_two_readers(site)
    hosts.idle(two, 60.0)
    monkeypatch.setattr(hosts, "stop", lambda host_id, backup_id: trio.sleep_forever())
    monkeypatch.setattr(file_readers, "STOP_S_MAX", 0.0)
    assert "has not ended yet" in await site.refused(read("three"))
    await site.ask(read("one"))
    assert claimed(site).keys() == {one, two}


async def test_a_slow_download_keeps_its_reader(site: Site) -> None:
    """One that was abandoned does not."""
    hosts, _, two = await with_two_readers(site)
    hosts.downloading.add(two)
    hosts.idle(two, file_readers.DOWNLOADING_S - 1)
    assert "reading the files of" in await site.refused(read("three"))
    hosts.idle(two, file_readers.DOWNLOADING_S)
    await site.ask(read("three"))
    assert two not in claimed(site)


async def test_a_download_that_has_begun_waits_for_its_reader(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not wait for ever, and a new one is refused at once."""
    hosts = Hosts(site)
    await site.ask(IMAGE)
    monkeypatch.setattr(backup_files, "RETRY_FIRST_S", 0.0)
    monkeypatch.setattr(hosts, "ask", AsyncMock(side_effect=[*[TryAgain("busy")] * 3, Reply("/etc"), TryAgain("busy")]))
    first, later = (ReadBackupFiles("one", "demo", Question("/etc", True, after)) for after in ("", "hosts"))
    assert await site.refused(first) == "busy"
    assert (await site.ask(later)).path == "/etc"
    monkeypatch.setattr(backup_files, "RETRY_S_MAX", 0.0)
    assert await site.refused(later) == "busy"

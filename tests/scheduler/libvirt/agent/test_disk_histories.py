"""Histories of disks on real qcow2 files, with a crash at any step, against lists of numbers.

Invariant tested: a finished disk or snapshot holds what the model says, a crash leaves it as it was before or after the
operation, deleting everything leaves no file, and files of others stay as they are.

Two agents share one directory, and the second has another of its own. A crash stops both at a system call that changes a
file, and tears a write of the journal.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import trio
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from bench.exports import Content, vma
from scheduler.drivers.imports import ImportState
from scheduler.libvirt.agent.channel import answer
from scheduler.libvirt.agent.disks import copying, imports, merging, volumes
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers import snapshots
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import Folder, label
from scheduler.libvirt.agent.storage.layers import Pull, chain
from scheduler.libvirt.calls.disks import DeleteDisk, GrowDisk, MakeDisk, SnapshotDisk, Source, Upload
from scheduler.libvirt.calls.imports import ImportDisks
from scheduler.libvirt.model import Disk, Slot, Vm
from scheduler.libvirt.wire import Access, Agent
from scheduler.records.disk_ids import cached_image
from scheduler.server_import.reading import fingerprint
from tests.scheduler.xen.simulated import Image
from tests.support.file_crashes import Crash, crashing
from tests.support.sizes import FULL_SIZE

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

CELL_BYTES = 32 << 10
"""Half a cluster, so that writes copy from the layer below."""
IMAGE = (7, 0, 0, 0, 8, 9)
FOREIGN = ("notes.txt", "layers/theirs.qcow2", f"layers/{'f' * 32}.qcow2", "records/notes.txt")
HANDLERS = {**volumes.HANDLERS, **snapshots.HANDLERS, **copying.HANDLERS, **imports.HANDLERS}
ACCESS = Access(b"k" * 32)

picks = st.integers(0, 11)
crashes = st.none() | st.integers(0, 14)


@dataclass(frozen=True)
class Kept:
    """A disk or snapshot in the model: the value of each cell."""

    sr: str
    cells: tuple[int, ...]
    snapshot_of: str = ""


def as_bytes(cells: tuple[int, ...]) -> bytes:
    return b"".join(bytes([value]) * CELL_BYTES for value in cells)


def unmerged_disks(folder: Folder) -> list[Disk | None]:
    """For each layer that can be merged, the disk that it or its snapshot belongs to; None if there is none."""
    entries, layers = folder.entries(), folder.all_layers()
    disks = {
        name: entries[entry.family].disk
        for entry in entries.values()
        if entry.family in entries
        for name in chain(layers, entry.top)
    }
    return [disks.get(name) for name in folder.mergeable(layers)]


class Histories(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.root = Path(tempfile.mkdtemp(prefix="rs-", dir="/tmp"))
        self.model: dict[str, Kept] = {}
        self.count = 0
        for sr in ("shared", "local"):
            self.path(sr).mkdir()
            label(self.path(sr), sr)
            for name in FOREIGN:
                (self.path(sr) / name).write_text(name)
        self.agents = [Agent(name, f"unix:{self.root}/{name}.sock", ACCESS) for name in "ab"]
        self.restart()

    def path(self, sr: str) -> Path:
        return self.root / f"sr-{sr}"

    def restart(self) -> None:
        self.hosts = []
        for agent, srs in zip(self.agents, (["shared"], ["shared", "local"]), strict=True):
            host = Host(AgentSettings(agent.name, self.root / agent.name, agent.address, libvirt_uri="unused"), ACCESS)
            host.storages |= {sr: Directory(self.path(sr), sr, sr, host.uuid, shared=sr == "shared") for sr in srs}
            self.hosts.append(host)

    def run(self, work: Callable[[], Awaitable[object]], left: list[int] | None = None) -> bool:
        """With both agents listening. False after a crash."""

        async def main() -> None:
            async with trio.open_nursery() as nursery:
                for host in self.hosts:
                    listener = await listen_at(self.root / f"{host.name}.sock")
                    await nursery.start(trio.serve_listeners, partial(answer, host, HANDLERS), [listener])
                await work()
                nursery.cancel_scope.cancel()

        try:
            with crashing(self.root, left or [1 << 30]):
                trio.run(main)
        except BaseExceptionGroup as group:
            if group.subgroup(Crash) is None:
                raise
            self.restart()
            return False
        return True

    def step(self, work: Callable[[], Awaitable[object]], crash: int | None, **changes: Kept | None) -> None:
        """An operation that crashes is repeated every other time."""
        after = {key: kept for key, kept in (self.model | changes).items() if kept is not None}
        if not self.run(work, None if crash is None else [crash]):
            found = self.observe()
            assert found in (self.model, after)
            if crash % 2:
                after = found
            else:
                assert self.run(work)
        self.model = after

    def records(self) -> list[Disk]:
        reports = [trio.run(self.storage(sr).report) for sr in ("shared", "local")]
        assert [report.problem for report in reports] == ["", ""]
        return [disk for report in reports for disk in report.disks]

    def observe(self) -> dict[str, Kept]:
        found = {}
        for disk in self.records():
            if not disk.unfinished and not cached_image(disk.disk_id):
                image = trio.run(self.storage(disk.sr).image, disk)
                subprocess.run(["qemu-img", "convert", "--image-opts", image.options, self.root / "raw"], check=True)
                data = (self.root / "raw").read_bytes()
                assert (len(data), disk.disk_id in found) == (disk.size_bytes, False)
                cells = tuple(data[::CELL_BYTES])
                assert data == as_bytes(cells)
                found[disk.disk_id] = Kept(disk.sr, cells, disk.snapshot_of)
        return found

    def storage(self, sr: str) -> Directory:
        return self.hosts[1].storages[sr]

    def index(self, sr: str, pick: int) -> int:
        """Of a host that reaches the storage."""
        return pick // 2 % 2 if sr == "shared" else 1

    def call(self, call, sr: str, pick: int) -> Callable[[], Awaitable[object]]:
        return partial(self.agents[self.index(sr, pick)].call, call)

    def new_id(self) -> str:
        self.count += 1
        return f"d{self.count}"

    def disks(self) -> list[str]:
        return [key for key, kept in self.model.items() if not kept.snapshot_of]

    def snapshots(self) -> list[str]:
        return [key for key, kept in self.model.items() if kept.snapshot_of in self.model]

    def pick(self, keys, pick: int) -> tuple[str, Kept]:
        key = list(keys)[pick % len(keys)]
        return key, self.model[key]

    @initialize(sr=st.sampled_from(["shared", "local"]), content=st.sampled_from(["zeros", "cached"]))
    def begin(self, sr: str, content: str) -> None:
        """With a chain, so that short histories merge too."""
        self.create(sr, content, 0, None)
        for cell in (1, 4):
            self.write(0, cell, 2, cell)
            self.snapshot(0, None)

    @precondition(lambda self: len(self.disks()) < 3)
    @rule(
        sr=st.sampled_from(["shared", "local"]),
        content=st.sampled_from(["zeros", "upload", "cached", "copy"]),
        pick=picks,
        crash=crashes,
    )
    def create(self, sr: str, content: str, pick: int, crash: int | None) -> None:
        key, cells, source = self.new_id(), (0,) * 8, None
        if content == "copy" and self.model:
            source_id, original = self.pick(self.model, pick)
            cells, source = original.cells, Source("b", self.agents[1].address, original.sr, source_id)
        is_image = content in ("upload", "cached")
        cells = (*IMAGE, 0, 0) if is_image else cells
        disk = Disk(key, "owner", str(uuid.uuid4()), sr, key, len(cells) * CELL_BYTES)
        image = Image(as_bytes(IMAGE))
        call = MakeDisk(
            disk, "i1" * (content == "cached"), Upload("raw", image.size_bytes) if is_image else None, source
        )

        async def work() -> None:
            async with image.open() as pieces:
                await self.agents[self.index(sr, pick)].call(call, upload=pieces if is_image else None)

        self.step(work, crash, **{key: Kept(sr, cells)})

    @precondition(lambda self: len(self.disks()) < 3)
    @rule(sr=st.sampled_from(["shared", "local"]), attempts=st.lists(st.integers(0, 5), max_size=2))
    def import_disk(self, sr: str, attempts: list[int]) -> None:
        """Each attempt sends another file, and may crash. The disk has the first that counted as done, and nothing else."""
        key = self.new_id()
        disk = Disk(key, "owner", str(uuid.uuid4()), sr, key, 8 * CELL_BYTES, server_id=key)
        vm = Vm(key, "owner", key, key, 1, 1 << 27, 1, slots=(Slot(0, key, sr),), import_state=ImportState.BLANK)
        assert self.run(partial(self.agents[1].call, MakeDisk(disk)))
        trio.run(self.hosts[1].vms.save, vm)

        async def send(file: bytes, stream: trio.abc.Stream) -> None:
            with suppress(trio.BrokenResourceError):  # a host that is done reads nothing
                await stream.send_all(file)

        for number, crash in enumerate([*attempts, None, None]):
            cells = tuple(int(cell == 2 * number) for cell in range(8))
            file = b"".join(vma("memory: 128\n", {"sata0": Content.of(as_bytes(cells))}))
            work = partial(
                self.agents[1].call_with, ImportDisks(key, fingerprint(file), len(file)), partial(send, file)
            )
            self.run(work, None if crash is None else [crash])
            if self.hosts[1].vms.get(key).import_state.is_done:
                self.model.setdefault(key, Kept(sr, cells))
        trio.run(self.hosts[1].vms.remove, key)

    @precondition(lambda self: self.disks())
    @rule(pick=picks, cell=st.integers(0, 15), count=st.integers(1, 4), value=st.integers(0, 5))
    def write(self, pick: int, cell: int, count: int, value: int) -> None:
        key, kept = self.pick(self.disks(), pick)
        cell %= len(kept.cells)
        count = min(count, len(kept.cells) - cell)
        storage = self.storage(kept.sr)
        image = trio.run(storage.image, trio.run(storage.find, key))
        command = f"write {f'-P {value}' if value else '-z -u'} {cell * CELL_BYTES} {count * CELL_BYTES}"
        subprocess.run(["qemu-io", "-c", command, "--image-opts", image.options], check=True, capture_output=True)
        self.model[key] = replace(kept, cells=(*kept.cells[:cell], *[value] * count, *kept.cells[cell + count :]))

    @precondition(lambda self: self.disks() and len(self.model) < 8)
    @rule(pick=picks, crash=crashes)
    def snapshot(self, pick: int, crash: int | None) -> None:
        (key, kept), new = self.pick(self.disks(), pick), self.new_id()
        work = self.call(SnapshotDisk(kept.sr, key, new, new), kept.sr, pick)
        self.step(work, crash, **{new: replace(kept, snapshot_of=key)})

    @precondition(lambda self: self.snapshots())
    @rule(pick=picks, crash=crashes)
    def revert(self, pick: int, crash: int | None) -> None:
        key, kept = self.pick(self.snapshots(), pick)

        async def work() -> None:
            storage = self.hosts[self.index(kept.sr, pick)].storages[kept.sr]
            await storage.revert(await storage.find(kept.snapshot_of), await storage.find(key))

        self.step(work, crash, **{kept.snapshot_of: Kept(kept.sr, kept.cells)})

    @precondition(lambda self: self.disks())
    @rule(pick=picks, count=st.integers(1, 3), crash=crashes)
    def grow(self, pick: int, count: int, crash: int | None) -> None:
        key, kept = self.pick(self.disks(), pick)
        grown = replace(kept, cells=kept.cells + (0,) * count)
        self.step(
            self.call(GrowDisk(kept.sr, key, len(grown.cells) * CELL_BYTES), kept.sr, pick), crash, **{key: grown}
        )

    @precondition(lambda self: self.model)
    @rule(pick=picks, crash=crashes)
    def delete(self, pick: int, crash: int | None) -> None:
        """Also cached images, and what crashes have left unfinished."""
        records = sorted(self.records(), key=lambda disk: not disk.snapshot_of)
        disk = records[pick % len(records)]
        self.step(self.call(DeleteDisk(disk.sr, disk.disk_id, disk.uuid), disk.sr, pick), crash, **{disk.disk_id: None})

    @precondition(lambda self: self.disks())
    @rule(pick=picks, crash=crashes)
    def replace_content(self, pick: int, crash: int | None) -> None:
        key, kept = self.pick(self.disks(), pick)
        self.create(kept.sr, "cached", pick, None)
        new = f"d{self.count}"
        self.step(lambda: self.storage(kept.sr).replace(key, new), crash, **{key: self.model[new], new: None})

    @precondition(lambda self: self.disks())
    @rule(pick=picks, depth=st.integers(1, 3), is_flushed=st.booleans(), crash=crashes)
    def die_in_a_pull(self, pick: int, depth: int, is_flushed: bool, crash: int | None) -> None:
        """A domain has changed its top's header and died, perhaps with the copies in its cache. Any host takes over."""
        key, kept = self.pick(self.disks(), pick)
        storage = self.storage(kept.sr)
        folder, names = storage.folder, [layer.name for layer in trio.run(storage.chain, key)]
        if len(names) > depth:
            trio.run(storage.transact, lambda: folder.commit(replace(folder.get(key), pull=Pull(*names[:2]))))
            assert names[1] not in folder.hidden(), "release 0.3 would delete it"
            onto = ["-F", "qcow2", "-b", [*names, ""][depth + 1], *([] if is_flushed else ["-u"])]
            subprocess.run(["qemu-img", "rebase", "-f", "qcow2", *onto, folder.layers / names[0]], check=True)
            (self.merge if pick % 2 else self.delete)(pick, crash)

    @rule(pick=picks, crash=crashes)
    def merge(self, pick: int, crash: int | None) -> None:
        """Afterwards nothing is left to merge, except in the layers of a disk whose deletion a crash has interrupted."""

        async def work() -> None:
            for sr in ("shared", "local"):
                host = self.hosts[self.index(sr, pick)]
                storage = host.storages[sr]
                is_done = await merging.merge_all(host, storage)
                unmerged = await storage.transact(partial(unmerged_disks, storage.folder))
                assert (is_done, [disk for disk in unmerged if disk is None or not disk.unfinished]) == (
                    not unmerged,
                    [],
                )

        self.step(work, crash)

    @precondition(lambda self: self.model)
    @rule(pick=picks, crash=st.none() | st.integers(0, 50), gives_up=st.booleans())
    def move(self, pick: int, crash: int | None, gives_up: bool) -> None:
        """A disk with its snapshots, or snapshots whose disk is gone. Each step is repeated after a crash."""
        key, kept = self.pick(self.model, pick)
        key, old, new = kept.snapshot_of or key, kept.sr, "local" if kept.sr == "shared" else "shared"
        source = self.agents[self.index(old, pick)]
        steps = [lambda: copying.receive(self.hosts[1], source, [copying.Copy(key, old, new)])]
        steps += [] if gives_up else [lambda: copying.finish(self.hosts[1], new, key)]
        steps += [lambda: copying.discard(self.hosts[1], new if gives_up else old, key)]
        left = None if crash is None else [crash]
        for work in steps:
            if not self.run(work, left):
                left = None
                assert self.run(work)
        for each, kept in self.model.items():
            if key in (each, kept.snapshot_of) and not gives_up:
                self.model[each] = replace(kept, sr=new)

    @invariant()
    def disks_hold_what_the_model_says(self) -> None:
        assert self.observe() == self.model

    def teardown(self) -> None:
        try:
            self.restart()
            for host in self.hosts:
                for storage in host.storages.values():
                    for disk in trio.run(storage.report).disks:
                        trio.run(storage.delete, disk.disk_id)
            for path in map(self.path, ("shared", "local")):
                files = {str(each.relative_to(path)) for each in path.rglob("*") if each.is_file()}
                assert files - {"ringstead-storage.json", "journal", "merges"} == set(FOREIGN)
                assert all((path / name).read_text() == name for name in FOREIGN)
        finally:
            shutil.rmtree(self.root)


def test_the_layers_of_a_half_deleted_disk_wait_for_its_deletion() -> None:
    """On shared storage a deletion first marks the disk as unfinished. Short random histories rarely crash right then."""
    history = Histories()
    try:
        history.begin("shared", "zeros")
        history.delete(pick=2, crash=3)
        history.delete(pick=0, crash=None)
        history.merge(0, None)
        storage = history.storage("shared")
        (disk,) = trio.run(storage.transact, partial(unmerged_disks, storage.folder))
        assert (disk.disk_id, disk.unfinished) == ("d1", True)
        history.delete(pick=1, crash=None)
        history.merge(0, None)
        assert [each.disk_id for each in history.records()] == ["d3"]
        assert len(trio.run(storage.chain, "d3")) == 1
        history.disks_hold_what_the_model_says()
    finally:
        history.teardown()


def test_a_pull_that_lost_its_copies_is_undone() -> None:
    """The layers that the header skips outlive their snapshots, also if the recovery crashes."""
    history = Histories()
    try:
        history.begin("shared", "zeros")
        trio.run(history.storage("shared").delete, "d2")
        del history.model["d2"]
        for pick, crash in ((1, 2), (0, None)):
            history.die_in_a_pull(pick, 1, False, crash)
            history.disks_hold_what_the_model_says()
    finally:
        history.teardown()


def test_an_import_that_wrote_all_and_crashed_is_cleared() -> None:
    """The crash comes just before the record says so. Short random histories rarely hit that."""
    history = Histories()
    try:
        history.import_disk("local", [2])
        assert history.observe() == {"d1": Kept("local", (0, 0, 1, 0, 0, 0, 0, 0))}
    finally:
        history.teardown()


TestHistories = Histories.TestCase
TestHistories.settings = settings(
    max_examples=int(os.environ.get("RINGSTEAD_DISK_HISTORIES", 100 if FULL_SIZE else 4)),
    stateful_step_count=30 if FULL_SIZE else 14,
    phases=[Phase.generate],
)

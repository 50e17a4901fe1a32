"""Scheduled backups of control data: whose turn it is, what is pruned, and what is reported. The store is real."""

from __future__ import annotations

import errno
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from proxy.store.encryption.keyring import Keyring
from proxy.store.encryption.recovery_key import SECRET_NAME, RecoveryKey
from proxy.store.model import EncryptionRefused
from ringstead.control_data.destinations import Folder, StoredBackup
from ringstead.control_data.scheduled.ledger import GOOD, Entry, Failure, Ledger, Schedule, Superseded
from ringstead.control_data.scheduled.machine import is_as_complete
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.report import GRACE_S, BackupReport
from ringstead.control_data.scheduled.run import Run, Sealed
from ringstead.control_data.scheduled.service import RETRY_S, SILENT_S, TURN_S, Turns
from ringstead.errors import RingsteadError
from tests.proxy.store.records.site import site_of
from tests.ringstead.control_data.test_archive import BACKUP

CLUSTER = "0123abcd"
HOUR_S = 3600
NOW_S = 1_800_000_000
SCHEDULE = Schedule("/backups", HOUR_S, 2)
LAST = Entry("last", "/backups", NOW_S, "a", GOOD, 1, True)
LEDGER = Ledger(NOW_S, 1, 0, (LAST,))


class Rig:
    """A schedule that keeps two backups in a folder."""

    def __init__(self, records: BackupRecords, folder: Path) -> None:
        self.records = records
        self.folder = folder / "target"
        self.folder.mkdir(exist_ok=True)
        self.schedule = replace(SCHEDULE, target=str(self.folder))
        self.source = folder / "sealed"
        self.source.write_bytes(b"backup")
        self.silent_nodes = ""

    async def back_up(self, destination: Folder | None = None, after: int | None = None) -> Entry:
        async def connect() -> Folder:
            return destination or Folder(self.folder)

        async def seal() -> Sealed:
            return Sealed(self.source, 6, True, silent_nodes=self.silent_nodes)

        return await Run(self.records, self.schedule, CLUSTER, "a").back_up(connect, seal, after=after)

    def numbers(self) -> list[int]:
        found = filter(None, (StoredBackup.parse(path.name) for path in self.folder.iterdir()))
        return sorted(one.number for one in found if one.cluster_id == CLUSTER)

    async def problems(self) -> tuple[str, ...]:
        return BackupReport.of(self.schedule, await self.records.ledger(), self.records.now_s()).problems


@asynccontextmanager
async def rig_of(folder: Path, backups: int = 0) -> AsyncIterator[Rig]:
    async with site_of() as site:
        rig = Rig(BackupRecords(await site.proxy()), folder)
        await rig.records.set_schedule(rig.schedule)
        await rig.records.resume()
        for _ in range(backups):
            await rig.back_up()
        yield rig


@pytest.mark.medium
async def test_only_what_this_life_of_the_cluster_wrote_is_pruned(tmp_path: Path) -> None:
    """Backups from before a restore stay, as do another cluster's and other files. The numbers go on."""
    async with rig_of(tmp_path, 3) as rig:
        assert rig.numbers() == [2, 3]
    others = [rig.folder / name for name in (StoredBackup("f" * 8, 9, 0).name, "notes.txt")]
    for path in others:
        path.touch()
    async with rig_of(tmp_path, 4) as restored:
        assert restored.numbers() == [2, 3, 6, 7]
    assert all(map(os.path.exists, others))


async def test_a_backup_that_is_gone_or_cut_does_not_count_as_kept(tmp_path: Path) -> None:
    """So an older one stays in its place."""
    async with rig_of(tmp_path, 1) as rig:
        (rig.folder / (await rig.back_up()).name).write_bytes(b"cut")
        await rig.back_up()
        assert rig.numbers() == [1, 2, 3]


async def test_a_silent_node_is_named_until_the_next_backup(tmp_path: Path) -> None:
    """It is no finding: a node that is down has its own."""
    async with rig_of(tmp_path) as rig:
        for rig.silent_nodes in ("n3", ""):
            await rig.back_up()
            report = BackupReport.of(rig.schedule, await rig.records.ledger(), rig.records.now_s())
            assert report.text.endswith("lacks the own settings of n3") == bool(rig.silent_nodes)
            assert not report.findings


class Lying(Folder):
    async def put(self, name: str, source: Path) -> None:
        (self.path / name).write_bytes(b"backuq")


@pytest.mark.medium
async def test_a_bad_write_is_reported_and_removed_and_prunes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That holds for wrong bytes and for a full disk. The next good backup ends the report."""

    def no_room(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async with rig_of(tmp_path, 2) as rig:
        with pytest.raises(RingsteadError, match="other bytes"):
            await rig.back_up(Lying(rig.folder))
        with monkeypatch.context() as patch, pytest.raises(RingsteadError, match="No space left"):  # noqa: PT012
            patch.setattr("shutil.copyfileobj", no_room)
            await rig.back_up()
        assert (rig.numbers(), len(os.listdir(rig.folder)), await rig.problems()) == ([1, 2], 2, ("failing",))
        await rig.back_up()
        assert (rig.numbers(), await rig.problems()) == ([2, 5], ())


async def test_a_stalled_run_neither_counts_nor_leaves_its_file(tmp_path: Path) -> None:
    """Its successor has condemned it. Two machines never make the same backup."""
    async with rig_of(tmp_path, 1) as rig:

        class Stalling(Folder):
            async def put(self, name: str, source: Path) -> None:
                await rig.back_up()
                await super().put(name, source)

        with pytest.raises(Superseded):
            await rig.back_up(Stalling(rig.folder))
        with pytest.raises(Superseded):
            await rig.back_up(after=1)
        assert (rig.numbers(), await rig.problems()) == ([1, 3], ())


async def test_a_target_that_refuses_deletions_still_takes_backups(tmp_path: Path) -> None:
    """That is reported until they succeed."""

    class Locked(Folder):
        async def delete(self, name: str) -> None:
            await self._in_thread(self.path.rmdir)

    async with rig_of(tmp_path, 2) as rig:
        await rig.back_up(Locked(rig.folder))
        assert (rig.numbers(), await rig.problems()) == ([1, 2, 3], ("unpruned",))
        await rig.back_up()
        assert (rig.numbers(), await rig.problems()) == ([3, 4], ())


async def test_the_site_key_is_no_key_of_objects_and_outlives_rotations() -> None:
    """A replacement wins although the clock was ahead before, and a stale command is refused."""
    first, second = (RecoveryKey(bytes([byte]) * 20).site_key(b"s" * 16) for byte in (1, 2))
    async with site_of() as site:
        keys = (await site.proxy()).keys
        await (await site.proxy(ahead_s=10**8)).keys.set_site_key(first, replaces=None)
        await keys.rotate_master()
        assert await keys.site_key() == first
        with pytest.raises(EncryptionRefused, match="another command"):
            await keys.set_site_key(second, replaces=None)
        await keys.set_site_key(second, replaces=first)
        assert await keys.site_key() == second
        keyring: Keyring = (await keys.stored()).keyring
        with pytest.raises(EncryptionRefused):
            keyring.current_secret(SECRET_NAME, "any")


def test_a_machine_without_the_schedulers_present_records_makes_no_backup() -> None:
    """A copy in the store counts only while the controller keeps it up to date."""
    of_controller = replace(BACKUP, places=replace(BACKUP.places, controller_file=Path("/data/controller.toml")))
    assert is_as_complete(BACKUP, LAST)
    assert not is_as_complete(replace(BACKUP, scheduler=b""), LAST)
    assert is_as_complete(replace(BACKUP, scheduler=b""), replace(LAST, has_scheduler=False))
    assert not is_as_complete(BACKUP, replace(LAST, needs_controller=True))
    assert is_as_complete(of_controller, replace(LAST, needs_controller=True))


def begins_after_s(node: str, ledger: Ledger, rank: int = 1, clock_s: int = NOW_S, ended: bool = False) -> float | None:
    turns = Turns(node)
    if ended:
        turns.ended(0)
    return next(
        (at for at in range(0, 2 * HOUR_S, 10) if turns.is_mine(SCHEDULE, ledger, clock_s + at, at, rank)), None
    )


def test_machines_take_turns() -> None:
    """First comes that of the last backup, then one with a controller. A dead run is replaced, a failed one retried."""
    waits_s = [begins_after_s(node, LEDGER, rank) - HOUR_S for node, rank in (("a", 1), ("b", 0), ("c", 1), ("d", 2))]
    assert waits_s == [0, TURN_S, 3 * TURN_S, 4 * TURN_S]
    due = NOW_S + HOUR_S
    assert begins_after_s("a", LEDGER.begun(Entry("next", "/backups", due, "b"), 2), clock_s=due) == SILENT_S
    assert begins_after_s("a", LEDGER.failed(Failure("a", "full"), ""), ended=True) == RETRY_S
    assert begins_after_s("a", replace(LEDGER, active_since_s=0)) is None


def test_a_requested_backup_begins_at_once() -> None:
    """One that was being written at the request does not count: it may lack what the request is for."""
    first, second = (Entry(name, "/backups", NOW_S, "a", has_scheduler=True) for name in ("first", "second"))
    ledger = LEDGER.begun(first, 2).with_request().finished(first)
    assert begins_after_s("a", ledger) == 0
    assert begins_after_s("a", ledger.begun(second, 3).finished(second)) == HOUR_S


def test_a_time_in_the_future_neither_stops_nor_hurries_the_backups() -> None:
    """Otherwise two machines with different clocks would push all good backups out within minutes."""
    assert begins_after_s("a", LEDGER, clock_s=NOW_S - 10**8) == HOUR_S


@pytest.mark.parametrize(
    ("ledger", "later_s", "problems", "words"),
    [
        (LEDGER, 2 * HOUR_S, (), ""),
        (LEDGER, 3 * HOUR_S, ("old",), "is 3 h old"),
        (LEDGER, -3 * HOUR_S, ("old",), "in the future"),
        (Ledger(NOW_S), GRACE_S, (), ""),
        (Ledger(NOW_S), GRACE_S + 1, ("none",), "no backup of control data yet"),
        (LEDGER.failed(Failure("b", "full\x1b"), ""), 0, ("failing",), "on b: full\\x1b"),
        (Ledger(), 0, ("none", "paused"), "paused after a restore"),
    ],
)
def test_each_problem_is_a_finding_and_a_metric(ledger: Ledger, later_s: int, problems: tuple, words: str) -> None:
    """A cluster without a schedule has only the metric."""
    report = BackupReport.of(SCHEDULE, ledger, NOW_S + later_s)
    assert report.problems == problems
    assert [words in one.text for one in report.findings] == [True][: len(problems)]
    assert tuple(labels["problem"] for labels, value in report.families()[1].samples if value) == problems
    assert (BackupReport().findings, BackupReport().problems) == ([], ("none",))

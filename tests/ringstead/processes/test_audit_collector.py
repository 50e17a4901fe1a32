"""Spooled entries reach the audit log, once."""

from __future__ import annotations

import json
import os
from dataclasses import asdict, replace

import pytest
import trio
from structlog.testing import capture_logs

from proxy.audit.log import AUDIT_LOG, AuditEntry, AuditLog
from proxy.store.listings.row_table import RowTable
from ringstead.processes import audit_collector
from ringstead.processes.audit_collector import AuditCollector
from ringstead.processes.audit_spool import SpoolFile
from tests.support.small_cluster import small_cluster

ENTRY = AuditEntry(time_s=4e9, user="ann", project="p", client="c", action="a", target="t", status=200)


async def stored(small) -> list[AuditEntry]:
    return (await AuditLog(small.store).search("", "", 10))[0]


async def test_entries_outlast_an_outage_and_a_restart(tmp_path, monkeypatch):
    """Those beyond the limit go to the process's log."""
    monkeypatch.setattr(audit_collector, "WAITING_MAX", 1)
    async with small_cluster(3) as small:
        await small.stop(*small.nodes.values())
        collector = AuditCollector(small.store, tmp_path, "first")
        collector.add(ENTRY)
        assert not await collector.collect()
        with capture_logs() as lines:
            collector.add(replace(ENTRY, user="bob"))
        assert [(line["event"], line["user"]) for line in lines] == [("audit entry not stored", "bob")]
        await small.start(*small.nodes.values())
        assert await AuditCollector(small.store, tmp_path, "second").collect()
        assert await stored(small) == [ENTRY]
        assert not list(tmp_path.iterdir())


async def test_an_entry_is_stored_once_and_only_when_it_is_final(tmp_path):
    """Also if collectors race, or one dies before it has deleted the file."""
    async with small_cluster(3) as small:
        collector = AuditCollector(small.store, tmp_path, "proxy")
        file = SpoolFile(tmp_path, asdict(replace(ENTRY, status=499)))
        assert await collector.collect()
        assert await stored(small) == []
        file.write(asdict(ENTRY))
        file.close()
        [path] = tmp_path.iterdir()
        content = path.read_bytes()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(collector.collect)
            nursery.start_soon(AuditCollector(small.store, tmp_path, "daemons").collect)
        path.write_bytes(content + b'{"half a line')
        assert await collector.collect()
        assert await stored(small) == [ENTRY]


async def test_odd_files_hold_nothing_up(tmp_path):
    """Corrupt ones are set aside. Rows have only the fields that earlier releases can read."""
    for number, content in enumerate((b"", b"\xff\n", b"[]\n", b'{"time_s": "now"}\n')):
        (tmp_path / f"0{number}.audit").write_bytes(content)
    SpoolFile(tmp_path, asdict(ENTRY) | {"project": "\udcff", "target": "x" * 100_000, "later": 1}).close()
    async with small_cluster(3) as small:
        assert await AuditCollector(small.store, tmp_path, "proxy").collect()
        [row] = await RowTable(small.store.containers, AUDIT_LOG).all()
    assert " ".join(json.loads(row.payload)) == "time_s user project client action target status message"
    assert [path.suffix for path in tmp_path.iterdir()] == [".unreadable"] * 4


async def test_a_clock_that_is_years_ahead_removes_no_entry():
    """Only the time that a majority has reached makes entries old."""
    async with small_cluster(3) as small:
        today = replace(ENTRY, time_s=small.store.now_us() / 1e6)
        await AuditLog(small.store).record(today)
        small.store.now_us = lambda: int(ENTRY.time_s * 1e6)
        await AuditLog(small.store).store(ENTRY, "1")
        await AuditLog(small.store).record(ENTRY)
        assert await stored(small) == [ENTRY, ENTRY, today]


async def test_a_command_on_a_machine_that_is_years_behind_stays_in_the_log():
    """Its entry would be removed at once if it kept its time."""
    async with small_cluster(3) as small:
        small.store.now_us = small.store.reached_us = lambda: int(ENTRY.time_s * 1e6)
        await AuditLog(small.store).store(replace(ENTRY, time_s=60), "1")
        assert await stored(small) == [replace(ENTRY, message="The machine's clock said 60 seconds since 1970.")]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_gives_a_file_only_to_the_owner_of_the_folder_that_has_it(tmp_path, monkeypatch):
    """The services' user can replace the run folder while a command runs."""
    roots, theirs, run, real_open = tmp_path / "etc", tmp_path / "theirs", tmp_path / "run", os.open
    roots.mkdir()
    theirs.mkdir()
    os.chown(theirs, 1000, 1000)
    run.symlink_to(roots)

    def open_and_replace(*args, **kwargs):
        descriptor = real_open(*args, **kwargs)
        run.unlink()
        run.symlink_to(theirs)
        return descriptor

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", open_and_replace)
        SpoolFile(run, asdict(ENTRY)).close()
    SpoolFile(run, asdict(ENTRY)).close()
    assert [path.stat().st_uid for path in (*roots.iterdir(), *theirs.iterdir())] == [0, 1000]

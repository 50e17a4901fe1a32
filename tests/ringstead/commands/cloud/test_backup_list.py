"""Lists of many backups, on the command line and in the console."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import trio

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.volume import backup_list
from ringstead.processes.control import serve_control
from ringstead.services.controller import wire
from ringstead.services.controller.control_api import control_operations
from scheduler.records import store
from scheduler.records.volume.backups import BackupRecord, BackupState, BackupUsageRecord, SourceKind
from scheduler.requests.backups import ListSchedules
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.support.command_line import Answer, call
from tests.support.memory import memory_folder

pytestmark = pytest.mark.slow


@dataclass
class Lists:
    """A cloud whose backups are only records. Three in a row have the same time."""

    api: ServedApi
    folder: Path

    async def add(self, source: str, count: int, project: str = "demo", **fields: object) -> None:
        """Record backups of a deleted server, which take 1 MiB each."""
        now_s = time.time() // 60 * 60
        first = BackupRecord("", "", project, SourceKind.SERVER, f"id-{source}", source, BackupState.AVAILABLE, 0.0)

        def add(connection: object) -> None:
            for number in range(count):
                name, made_s = f"{source}-{number:04}", now_s - 60 * (1000 - number // 3)
                store.add(connection, replace(first, id=name, name=name, created_s=made_s, **fields))
            store.add(connection, BackupUsageRecord(first.source_id, project, count << 20, counted_s=now_s))

        await self.api.cloud.controller.read(add)

    async def run(self, line: str) -> Answer:
        """Run a command."""
        return await trio.to_thread.run_sync(call, cli, ["backup", *line.split(), "--data", str(self.folder)])


@pytest.fixture
async def lists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lists]:
    with memory_folder() as folder:
        monkeypatch.setattr(Controller, "_find", lambda self: folder / "control")
        async with served_api(tmp_path) as api, trio.open_nursery() as nursery:
            await nursery.start(serve_control, folder / "control", control_operations(api.cloud.service))
            yield Lists(api, tmp_path)
            nursery.cancel_scope.cancel()


def first_words(answer: Answer, count: int = 1) -> list[str]:
    """The beginnings of a table's rows."""
    return [" ".join(line.split()[:count]) for line in answer.out.splitlines()[1:]]


async def test_a_long_list_is_folded_unless_all_is_asked_for(lists: Lists, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pages miss no backup and repeat none, also between backups of the same time."""
    monkeypatch.setattr(backup_list, "PAGE_COUNT", 100)
    await lists.add("db", 2)
    await lists.add("expired", 3, state=BackupState.DELETING, schedule_id="often")
    few = await lists.run("list")
    assert (first_words(few), few.error) == (
        ["db-0000", "db-0001"],
        "note: the backups of server db take 2M in the store\n",
    )

    await lists.add("web", 298)
    folded = await lists.run("list")
    assert first_words(folded, 4) == ["server db demo 2", "server web demo 298"]
    assert (folded.out.split()[-1], "--all lists all 300" in folded.error) == ("298M", True)
    web = [f"web-{number:04}" for number in range(298)]
    assert first_words(await lists.run("list web")) == web[-200:]
    assert first_words(await lists.run("list web --all")) == web
    assert [each["name"] for each in json.loads((await lists.run("list --json")).out)] == ["db-0000", "db-0001", *web]
    records = await trio.to_thread.run_sync(backup_list.every_record, Controller(lists.folder, None))
    assert [each.name for each in records] == ["db-0000", "db-0001", *web]
    (source,) = json.loads((await lists.run("list db --by-source --json")).out)
    assert (source["name"], source["count"], source["stored_bytes"]) == ("db", 2, 2 << 20)
    assert (await lists.run("list --all --by-source")).code == 2


async def test_a_controller_of_the_last_release_lists_all(lists: Lists, monkeypatch: pytest.MonkeyPatch) -> None:
    """It knows neither pages nor sources."""
    converter = wire._converter

    class Earlier:
        def structure(self, fields: dict[str, object], kind: type) -> object:
            if "newest" in fields or kind.__name__ == "ListBackupSources":
                raise wire.UnknownToController("the controller has no such thing")
            return converter(strict=True).structure(fields, kind)

    await lists.add("web", 201)
    monkeypatch.setattr(wire, "_converter", lambda strict: Earlier() if strict else converter(strict=False))
    assert len(first_words(await lists.run("list"))) == 201
    assert len(await trio.to_thread.run_sync(backup_list.every_record, Controller(lists.folder, None))) == 201


async def test_a_schedule_keeps_hourly_backups_and_warns_of_a_long_lock(lists: Lists) -> None:
    """The console's form keeps what it is not asked to change."""
    made = await lists.run("schedule create often --project demo --tag a --every 1m --keep-hourly 24 --lock 30d")
    assert "keeps 43,200 backups" in made.error
    assert (await lists.run("schedule set often --project demo --lock 1h")).error == ""
    assert "7 last, 24 hourly" in (await lists.run("schedule list")).out
    assert (await lists.run("schedule set often --project demo --keep-hourly 1001")).code == 2
    alice = await new_visitor(lists.api)
    await alice.press("/backups/schedules", "Edit", keep_daily="30")
    (found,) = await lists.api.cloud.ask(ListSchedules())
    assert (found.record.every_s, found.record.lock_s, found.record.keep_hourly) == (60, 3600, 24)
    assert "7 newest, 24 hourly, 30 daily" in await alice.read("/backups/schedules")


async def test_the_console_folds_a_long_list(lists: Lists) -> None:
    """Each source links to its backups, and no member sees another project's."""
    alice = await new_visitor(lists.api)
    await lists.add("db", 2)
    await lists.add("secret", 5, "other")
    few = await alice.read("/backups/all")
    assert ("db-0001" in few, "2 in all, 2.0 MiB in the store" in few) == (True, True)
    await lists.add("web", 298)
    folded = await alice.read("/backups/all")
    assert ("web server 298" in folded, "web-0297" in folded, "secret" in folded) == (True, False, False)
    of_web = await alice.read("/backups/all?source=id-web&project=demo")
    assert ("web: 298 backups, 298.0 MiB in the store" in of_web, "web-0297" in of_web) == (True, True)
    assert "secret" not in await alice.read("/backups/all?source=id-secret")
    assert "secret-0" not in (await alice.get("/backups/all", source="id-secret", project="other")).text

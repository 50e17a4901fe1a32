"""`ringstead database recover` and `purge`, with a real store."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace

import orjson
import pytest
import trio

from ringstead.commands.cloud import client
from ringstead.commands.cloud.database.instances import database
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from ringstead.services.controller.repositories.wiring import LateRepositories, run_replication
from scheduler.errors import ServiceError
from scheduler.managed_databases.engine import runner
from scheduler.requests import databases as requests
from scheduler.service.service import Caller
from tests.ringstead.services.controller.test_repository_replication import sites
from tests.support.command_line import call
from tests.support.databases import OPERATOR, DatabaseCloud, database_cloud
from tests.support.repositories import BUCKET, DAY_S, ID, repository

pytestmark = pytest.mark.slow


@asynccontextmanager
async def cloud_of(it, folder, monkeypatch):
    """A cloud without records, and its command line."""
    monkeypatch.setattr(client.Controller, "_find", lambda _: folder / "control")
    monkeypatch.setattr(runner, "REPOSITORIES_S", 0.3)
    monkeypatch.setattr(DatabaseCloud, "set_up", lambda _: trio.lowlevel.checkpoint())  # networks take seconds

    async def run(line: str) -> str:
        answer = await trio.to_thread.run_sync(call, database, line.split())
        return f"{answer.code} {answer.out}{answer.error}"

    async with database_cloud(real_time=True) as cloud, trio.open_nursery() as nursery:
        cloud.service.databases.repositories = LateRepositories(it.buckets)
        await nursery.start(serve_control, folder / "control", control_operations(cloud.service))
        yield cloud, run
        nursery.cancel_scope.cancel()


async def records(cloud):
    return await cloud.ask(requests.ListDatabaseRepositories(), OPERATOR)


async def test_backups_without_a_record_stay_until_they_are_purged(memory_path, monkeypatch):
    """Members can do neither."""
    async with repository() as it, cloud_of(it, memory_path, monkeypatch) as (cloud, run):
        moment_s = await it.archive("1")
        it.ahead_s += 100 * DAY_S
        for request in (requests.RecoverDatabases("main"), requests.PurgeDatabaseRepository("shop", "main")):
            with pytest.raises(ServiceError, match="may not"):
                await cloud.ask(request, Caller("main:tester", "main"))
        assert "recovered" in await run("recover")
        assert "known" in await run("recover --project main")
        (record,) = await records(cloud)
        assert (record.is_replica, record.latest_s, record.description.deleted_s) == (False, moment_s, 0)

        assert "--yes" in await run("purge shop --project main")
        assert "there is no" in await run("purge shop --yes")
        assert (await run("purge shop --project main --yes")).startswith("0 ")
        with trio.fail_after(120):
            while await records(cloud):
                await trio.sleep(0.1)
        assert (await it.world.main("HEAD", f"/{BUCKET}")).status == 404
        assert "no backups" in await run("recover")


async def test_a_members_bucket_does_not_pass_as_another_projects(memory_path, monkeypatch):
    """A damaged description is skipped too."""
    async with repository() as it, cloud_of(it, memory_path, monkeypatch) as (cloud, run):
        other, versioning = it.world.other, {"sys:versioning": "Enabled"}
        for instance_id, fields in (
            (ID, {}),
            ("x", {}),
            (ID[:-1] + "2", {"name": "\x1b"}),
            (ID[:-1] + "3", {"allowed": 1}),
            (ID[:-1] + "4", {"created_s": 1e300}),
            (ID[:-1] + "5", {"unknown": orjson.Fragment("[" * 1000 + "]" * 1000)}),
        ):
            await it.store.create_container("AUTH_other", f"database-{instance_id}".encode(), versioning)
            described = {**replace(it.record.description, instance_id=instance_id), **fields}
            body = orjson.dumps({"instance": described, "kept_since_s": 0})
            assert (await other("PUT", f"/database-{instance_id}/description.json", body)).status == 200
        text = await run("recover")
        assert (text[0], text.count("skipped"), "\x1b" in text) == ("1", 3, False)
        assert [each.project for each in await records(cloud)] == ["main"]


async def test_a_replica_is_recovered_and_never_purged(memory_path, monkeypatch):
    """The first site's controller replicates what it has recorded."""
    async with sites() as pair:
        moment_s = await pair.a.archive("1", after_s=0)
        async with cloud_of(pair.a, memory_path, monkeypatch) as (cloud, run), trio.open_nursery() as nursery:
            await run("recover")
            nursery.start_soon(run_replication, cloud.service.tools, pair.here.sites)
            with trio.fail_after(120):
                jobs = cloud.service.tools.jobs
                while not any(job.name == "database replication" and job.duration_s for job in jobs.statuses()):
                    await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        await pair.round()
        async with cloud_of(pair.b, memory_path, monkeypatch) as (cloud, run):
            assert "replica" in await run("recover")
            assert [(each.is_replica, each.latest_s) for each in await records(cloud)] == [(True, moment_s)]
            assert "is a replica" in await run("purge shop --project main --yes")

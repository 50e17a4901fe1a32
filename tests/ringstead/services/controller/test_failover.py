"""Controllers with SQLite as processes with folders of their own, on one store and one simulated pool."""

from __future__ import annotations

import contextlib
import io
import json
import math
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import requests
import trio

from proxy.store.replicas.locking import Hold
from proxy.store.store import ObjectStore
from ringstead.cli import cli
from ringstead.commands.cloud.infrastructure.failover import _ask_to_promote
from ringstead.control_data.stored_database import Head, StoredDatabase
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.processes.control import Refused
from ringstead.processes.life import Stop
from ringstead.services.controller.failover import Failover
from ringstead.settings.config import ControllerConfig
from tests.proxy.store.records.site import A, B, killed_while_writing, site_of
from tests.support.cluster import TestCluster, free_port
from tests.support.small_cluster import CLUSTER_KEY, small_cluster
from tests.support.waiting import until
from tests.support.xensim import running_xensim

NEW = ("--flavor", "tiny", "--template", "Debian Bookworm 12", "--wait")


@pytest.mark.cluster
@pytest.mark.slow
def test_a_standby_continues_after_kill_9(make_cluster: Callable[..., TestCluster]) -> None:
    """It has the servers and the pool's password, and the old controller comes back as a standby."""
    data = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1").data
    port = free_port()

    def run(name: str, *words: str) -> Any:
        with contextlib.redirect_stdout(io.StringIO()) as out:
            try:
                cli.main([*words, "--config", str(data / f"{name}.toml"), "--json"], standalone_mode=False)
            except RingsteadError as error:
                return str(error)
        return json.loads(out.getvalue())

    def start(name: str, expected: str) -> subprocess.Popen[bytes]:
        settings = {"service": "controller", "name": name, "data_dir": name, "writer": 3000 + ord(name), "lease_s": 2.0}
        if name == "b":
            (data / "b-api.toml").write_text(f'port = {port}\nproxy_file = "config/proxy-1.toml"\n')
            settings["api_file"] = "b-api.toml"
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in (settings | {"simulator": pool.urls[0]}).items()]
        (data / f"{name}.toml").write_text("".join(lines))
        command = [sys.executable, "-m", "ringstead", "serve", "controller", "--config", str(data / f"{name}.toml")]
        process = stack.enter_context(subprocess.Popen(command))
        stack.callback(process.kill)
        hosts_say(name, expected)
        return process

    def identity_answers() -> bool:
        with contextlib.suppress(requests.ConnectionError):
            return requests.get(f"http://127.0.0.1:{port}/identity/v3").ok
        return False

    def hosts_say(name: str, expected: str) -> None:
        until(lambda: expected in str(run(name, "host", "list")), lambda: run(name, "host", "list"))

    with running_xensim("--hosts", "2", "--latency", "0") as pool, contextlib.ExitStack() as stack:
        first = start("a", "'up'")
        start("b", "this controller stands by; a on 127.0.0.1 is active")
        run("a", "server", "create", "before", *NEW)
        created_s = time.monotonic()
        until(lambda: time.monotonic() - created_s > run("a", "controller", "status")["lag_s"], lambda: "not copied")
        until(identity_answers, lambda: "a standby serves no API")
        first.kill()
        first.wait()
        hosts_say("b", "To take over: `ringstead controller promote`")
        assert run("b", "controller", "promote")["active"]
        hosts_say("b", "'up'")
        start("a", "this controller stands by; b on 127.0.0.1 is active")
        until(identity_answers, lambda: "no API after the promotion")
        run("b", "server", "create", "after", *NEW)
        assert {one["name"]: one["state"] for one in run("b", "server", "list")} == {
            "before": "active",
            "after": "active",
        }
        assert run("b", "reconcile")["differences"] == []


def test_promote_waits_for_a_long_fetch_but_not_for_a_controller_that_is_gone() -> None:
    """The answer to the first request comes too late."""

    def promote(*answers: Any) -> object:
        left = list(answers)

        def ask(operation: str, **_: object) -> object:
            if isinstance(answer := left.pop(0), Exception):
                raise answer
            return answer

        return _ask_to_promote(SimpleNamespace(ask=ask), False)

    assert promote(ClusterDown("timed out"), {"active": False}, {"active": True}) == {"active": True}
    with pytest.raises(ClusterDown, match="gone"):
        promote(ClusterDown("timed out"), ClusterDown("gone"))


@pytest.mark.medium
async def test_automatic_failover_stops_a_controller_without_the_store(memory_path: Path) -> None:
    """It ends by itself, since it cannot know whether another has taken over."""
    config = ControllerConfig(failover="automatic", lease_s=1.0, socket_dir=memory_path)
    async with small_cluster(1, local=False) as small:
        failover = Failover(config, memory_path / "controller.db", small.store, CLUSTER_KEY)
        assert await failover.stand_by(Stop(lambda: config), lambda: None)
        await small.nodes[0].stop()
        with trio.fail_after(120), pytest.raises(ExceptionGroup) as ended:
            async with failover.leading():
                await failover.replicate()
    assert ended.group_contains(RingsteadError, match="lease was not renewed in time")


@pytest.fixture
def lasting_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Locks stay until the test releases them, and outlast the wait for the store."""
    monkeypatch.setattr("ringstead.services.controller.failover.STORE_WAIT_S", 0.0)
    monkeypatch.setattr("ringstead.services.controller.failover.LOCK_WAIT_S", math.inf)
    monkeypatch.setattr("proxy.store.records.ballots.HOLD_ATTEMPTS", 3)
    monkeypatch.setattr("proxy.store.replicas.locking.LEASE_MS", 600_000)


async def active_controller(config: ControllerConfig, path: Path, store: ObjectStore) -> Failover:
    """With a database that is in the store."""
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.execute("create table things (name)")
    failover = Failover(config, path, store, CLUSTER_KEY)
    assert await failover.stand_by(Stop(lambda: config), lambda: None)
    await failover._replication.copy()
    return failover


def release_after_a_failure(failover: Failover, lock: Hold) -> list[Exception]:
    """The lock ends once it has made an attempt to become active fail. Gives the errors."""
    activate, errors = failover._replication.activate, []

    async def attempt(**how: bool) -> bool:
        try:
            return await activate(**how)
        except Exception as error:
            errors.append(error)
            await lock.release()
            raise

    failover._replication.activate = attempt
    return errors


@pytest.mark.usefixtures("lasting_locks")
@pytest.mark.parametrize("read_before", [False, True])
@pytest.mark.parametrize("written_on", [(), (A,)], ids=["locked", "half written"])
async def test_a_restart_waits_for_the_lock_of_a_killed_controller(
    memory_path: Path, written_on: tuple[int, ...], read_before: bool
) -> None:
    """The next process does not serve as a standby meanwhile, which would refuse commands and advise --keep-local."""
    config, path = ControllerConfig(socket_dir=memory_path), memory_path / "controller.db"
    async with site_of() as site:
        killed, store = await active_controller(config, path, await site.proxy(A, B)), await site.proxy(A, B)
        if read_before:
            await StoredDatabase(store, CLUSTER_KEY).head()
        with killed_while_writing(*written_on) as left:
            await killed._replication.copy(release=True)
        restarted = Failover(config, path, store, CLUSTER_KEY)
        errors = release_after_a_failure(restarted, left[0])
        assert await restarted.stand_by(Stop(lambda: config), lambda: pytest.fail("it stands by"))
    assert errors


@pytest.mark.usefixtures("lasting_locks")
async def test_promote_waits_for_the_lock_of_a_killed_controller(memory_path: Path) -> None:
    """A short lease runs out before that lock does."""
    config = ControllerConfig(socket_dir=memory_path)
    async with site_of() as site:
        killed = await active_controller(config, memory_path / "a.db", await site.proxy(A, B))
        await killed._replication.copy(release=True)  # so that its lease has run out
        with killed_while_writing() as left:
            await killed._replication.copy(release=True)
        standby = Failover(config, memory_path / "b.db", await site.proxy(A, B), CLUSTER_KEY)
        errors = release_after_a_failure(standby, left[0])
        assert (await standby.operations()["controller.promote"]({}))["active"]
    assert errors


async def test_promote_says_what_to_do_without_a_copy(memory_path: Path) -> None:
    """The refusal and the standby's status give the same advice in one line, and following it works."""
    config = ControllerConfig(socket_dir=memory_path)
    async with small_cluster(1, local=False) as small:
        await StoredDatabase(small.store, CLUSTER_KEY).write_head(Head("term", "token", "a on n1"))
        operations = Failover(config, memory_path / "controller.db", small.store, CLUSTER_KEY).operations()
        with pytest.raises(Refused) as refused:
            await operations["controller.promote"]({})
        advice = (
            "the store has no copy of the database. Start a on n1 again; if it is gone for good, restore a backup here, "
            "or run `ringstead controller promote --keep-local` to go on with an empty database"
        )
        assert str(refused.value) == f"this controller cannot take over: {advice}"
        assert (await operations["controller.role"]({}))["text"].endswith(advice)
        assert (await operations["controller.promote"]({"keep_local": True}))["active"]

"""kill -9 of the controller at each stage of an instance's operations, with a real guest.

`tests/scheduler/managed_databases/test_crashes.py` ends a controller after every single change, with model guests.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress

import pytest

from ringstead.one_machine.hosts.entering import noted_pid
from tests.databases.client import SMALL, Client, set_up
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(3600)]

PROGRESS = (
    "SELECT stage, fault, state = 'active' AND generation = applied_generation FROM database_instances WHERE id = ?"
)


@pytest.fixture
def ringstead(tmp_path) -> Iterator[Operator]:
    with GuestCluster(tmp_path / "data") as cluster:
        set_up(operator := Operator(cluster))
        yield operator


def with_kills(ringstead: Operator, line: str) -> tuple[dict, list[str]]:
    """Run a command, and kill the controller when its instance enters a stage. Returns the answer and the stages."""
    cluster, stages = ringstead.cluster, []
    answer = ringstead.json(line)
    (path,) = cluster.data.glob("**/controller.db")

    def has_ended() -> bool:
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            stage, fault, is_settled = database.execute(PROGRESS, (answer["record"]["id"],)).fetchone() or (
                "",
                "",
                True,
            )
            assert not (is_settled and fault), fault
            if stage not in stages and not is_settled and cluster.processes("controller")[0].pid:
                stages.append(stage)
                cluster.kill("controller")
            return is_settled
        return False

    until(has_ended, lambda: stages, poll_s=0.05, timeout_s=900)
    cluster.wait_ready()
    until(lambda: ringstead.attempt("database list").code == 0, "the controller answers", poll_s=1)
    print(f"killed at {stages}")
    return answer, stages


def test_create_resize_restore_and_delete_finish_by_themselves(ringstead: Operator, tmp_path) -> None:
    """The data stays, and in the end the hosts have nothing."""
    created, stages = with_kills(ringstead, f"database create shop {SMALL} --storage local")
    assert {"creating its server", "waiting for its guest"} <= {*stages}
    client = Client(noted_pid(ringstead.cluster.folder.switch), tmp_path, created["login"])
    shop = ringstead.json("database show shop")
    until(lambda: ringstead.json("database show shop")["survives_host"] is False, "it has one copy", poll_s=1)
    client.column(shop, "CREATE TABLE kept AS SELECT 42 AS number")

    ringstead("flavor create larger --memory 640M --vcpus 1 --disk 1G")
    assert "changing its flavor" in with_kills(ringstead, "database resize shop --flavor larger --size 2G")[1]
    assert client.column(shop, "SHOW shared_buffers") == ["160MB"]
    assert ringstead.json("database show shop")["record"]["report"]["capacity_bytes"] > 1 << 30

    until(lambda: ringstead.json("database show shop")["repository"]["latest_s"], "the first backup", poll_s=5)
    assert "archiving its last transactions" in with_kills(ringstead, "database delete shop")[1]
    with_kills(ringstead, "database restore shop --as again --public --storage local")
    assert client.column(ringstead.json("database show again"), "SELECT number FROM kept") == [42]

    with_kills(ringstead, "database delete again --force")
    assert ringstead.json("server list") == ringstead.json("volume list") == []
    ringstead.assert_consistent()

"""Imports from a MinIO whose clients go on, into a cluster whose lifecycle rules act between the runs.

A bucket's name begins with its seed.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.lifecycle import DAY_US
from proxy.store.store import ObjectStore
from ringstead.cli import cli
from ringstead.commands.access import Target, open_cluster
from ringstead.commands.imports.plain_copies import STAYS
from tests.ringstead.commands.imports.workload import Workload, served
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.minio import Minio, s3_client
from tests.support.sizes import FULL_SIZE

pytestmark = pytest.mark.cluster
SEEDS = range(40 if FULL_SIZE else 1)
ON, OFF = "Enabled", "Suspended"
HISTORIES = (
    [("", "", "", ""), (ON, ON, ON, ON), ("", ON, ON, ON), (ON, OFF, ON, OFF), ("", OFF, OFF, ON)]
    if FULL_SIZE
    else [("", ""), (ON, ON), (OFF, OFF)]
)
"""For each bucket: its versioning before each run."""


async def let_days_pass(cluster: TestCluster, buckets: Sequence[str]) -> None:
    """Walk as the lifecycle daemon would, one to three times: markers come, then versions go, then markers go."""
    async with open_cluster(Target(cluster.data, None).settings()) as devices:
        store = ObjectStore(devices)
        rules, until_us = Expiration(store), store.now_us() + 9 * DAY_US
        for bucket in buckets:
            for _ in range(Random(bucket).randint(1, 3)):
                marker: bytes | None = b""
                while marker is not None:
                    marker, *_ = await rules.expire_page(
                        "AUTH_admin", bucket.encode(), marker, until_us, trio.lowlevel.checkpoint
                    )


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_both_servers_end_up_the_same(seed: int, minio: Minio, cluster: TestCluster, tmp_path: Path) -> None:
    """The last run ends without a warning and with everything served; what a client then deletes stays deleted."""
    old, keys = minio.client, cluster.credentials
    new = s3_client(cluster.endpoint, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])
    loads = {Workload(old, f"{seed}-bucket-{index}"): history for index, history in enumerate(HISTORIES)}
    witnesses = [{"Bucket": load.bucket, "Key": "witness"} for load in loads]
    words = ["import", "s3", f"--from=http://127.0.0.1:{minio.port}", f"--from-keys={minio.keys_file}", "--json"]
    words += [f"--data={cluster.data}", f"--state={tmp_path / 'state'}", "--accept=users,cors,version-ids"]

    def run(*more: str) -> Any:
        done = call(cli, (*words, *(f"--bucket={load.bucket}" for load in loads), *more))
        assert done.out, done.error
        reasons = [failure["reason"] for failure in json.loads(done.out)["failed"]]
        lacking = {"--delete", "--tags"}.difference(more)
        assert all(STAYS in reason and lacking.intersection(reason.split()) for reason in reasons), reasons
        assert done.code == bool(reasons), done.error
        return json.loads(done.out)

    def work(turn: int) -> None:
        for load, history in loads.items():
            load.set_versioning(history[turn])
            load.work(16)

    for place in witnesses:
        old.put_object(**place, Body=b"x")
    for turn in range(len(HISTORIES[0]) - 1):
        work(turn)
        for load in list(loads)[:: 1 + turn % 2]:  # the others' rules stay on during the run
            load.set_rules()
        run(*["--delete"] * (turn % 2))
        trio.run(let_days_pass, cluster, [load.bucket for load in loads])
        assert {served(new, **place) for place in witnesses} == {404}
    work(-1)
    for load in loads:
        old.delete_bucket_lifecycle(Bucket=load.bucket)
    last = run("--delete", "--tags")
    assert last["warnings"] == []
    assert last["restored"] >= len(loads)
    for load in loads:
        load.compare(new)

    for place in witnesses:
        assert served(new, **place) == served(old, **place)
        new.delete_object(**place)
    warned = {bucket for warning in run()["warnings"] for bucket in warning["buckets"]}
    assert warned == {load.bucket for load in loads}
    assert {served(new, **place) for place in witnesses} == {404}

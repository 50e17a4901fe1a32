"""Imports from a MinIO whose clients go on, into a cluster whose lifecycle rules act between the runs.

RINGSTEAD_IMPORT_SEEDS=1-40 chooses the seeds. A bucket's name begins with its seed.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ringstead.cli import cli
from tests.ringstead.commands.imports.workload import Workload, served
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.minio import Minio, s3_client
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
CHOSEN = os.environ.get("RINGSTEAD_IMPORT_SEEDS", "")
FIRST, _, LAST = (CHOSEN or "0").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1)
ON, OFF = "Enabled", "Suspended"
HISTORIES = (
    [("", "", "", ""), (ON, ON, ON, ON), ("", ON, ON, ON), (ON, OFF, ON, OFF), ("", OFF, OFF, ON)]
    if CHOSEN
    else [("", ""), (ON, ON), (OFF, OFF)]
)
"""For each bucket: its versioning before each run."""


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first_seed", SEEDS[::4])
def test_both_servers_end_up_the_same(
    first_seed: int, minio: Minio, make_cluster: Callable[..., TestCluster], tmp_path: Path
) -> None:
    """The last run ends without a warning and with everything served; what a client then deletes stays deleted."""
    cluster = make_cluster("--devices-per-zone", "1")
    cluster.stop()
    config = cluster.data / "config" / "daemons.toml"
    config.write_text(config.read_text() + "lifecycle_day_s = 1.0\nlifecycle_interval_s = 0.3\n")
    cluster.start()
    old, keys = minio.client, cluster.credentials
    new = s3_client(cluster.endpoint, keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])
    loads = {
        Workload(old, f"{seed}-bucket-{index}"): history
        for seed in range(first_seed, min(first_seed + 4, SEEDS.stop))
        for index, history in enumerate(HISTORIES)
    }
    witnesses = [{"Bucket": load.bucket, "Key": "witness"} for load in loads]
    words = ["import", "s3", f"--from=http://127.0.0.1:{minio.port}", f"--from-keys={minio.keys_file}", "--json"]
    words += [f"--data={cluster.data}", f"--state={tmp_path / 'state'}", "--accept=users,cors,version-ids"]

    def run(*more: str) -> Any:
        done = call(cli, (*words, *(f"--bucket={load.bucket}" for load in loads), *more))
        assert done.code == 0, done.error or json.loads(done.out)["failed"]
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
        until(lambda: all(served(new, **place) == 404 for place in witnesses), "the rules act", poll_s=0.5)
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

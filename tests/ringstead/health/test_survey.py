"""`status`, `zone lose` and the survey behind them, on a real cluster with simulated pools."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ringstead.commands.access import Target, with_store
from ringstead.health.survey import Health, survey_cluster
from tests.support.cluster import TestCluster
from tests.support.waiting import until


@pytest.mark.cluster
def test_a_single_copy_is_named_and_is_unknown_without_a_controller(tmp_path: Path) -> None:
    """Advice changes no exit code, and an outage only that of `--strict`."""
    cluster = TestCluster(tmp_path / "data", "--devices-per-zone", "1", "--workers", "1", xen=True)

    def survey() -> Health:
        return with_store(cluster.data, None, lambda store: survey_cluster(Target(cluster.data).settings(), store))

    try:
        (tmp_path / "disk.raw").write_bytes(bytes(1 << 20))
        cluster.start().ringstead("image", "create", "os", str(tmp_path / "disk.raw"))
        until(lambda: cluster.ringstead("host", "list").stdout.count(" up ") >= 9, "the hosts of all pools are up")
        cluster.ringstead(
            "server", "create", "db", "--flavor=tiny", "--image=os", "--zone=z1", "--storage=local", "--wait"
        )
        assert "it has a disk on local storage, and no backup" in cluster.ringstead("zone", "lose", "z1").stdout
        until(lambda: [each.key for each in survey().findings] == ["single-copy:"], lambda: survey().findings)
        said = cluster.ringstead("status", "--strict").stdout
        assert said.startswith("every object has 3 copies\nserver db has a disk with a single copy, and no backup")
        assert survey().knows("single-copy:")
        assert "\njobs       " in said
        assert {"pools", "failover", "metrics"} < {job["name"] for job in survey().machines.jobs}

        cluster.kill("controller", hold=True)
        assert cluster.ringstead("status", "--strict", check=False).returncode == 3
        assert not json.loads(cluster.ringstead("status", "--json").stdout)["healthy"]
        cluster.kill("storage", 0, hold=True)
        health = survey()
        assert [each.key for each in health.findings] == ["objects:", "no-controller:", "device-down:127.0.0.1/z1d1"]
        assert not health.knows("controller-job:pools")
        keys = ("single-copy:", "device-full:127.0.0.1/z1d1", "device-full:127.0.0.1/z2d1")
        assert list(map(health.knows, keys)) == [False, False, True]
    finally:
        cluster.kill_all()

"""A cluster whose devices were damaged or emptied while it was down starts with what is there, and mends itself."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from time import monotonic
from typing import Any
from urllib.error import HTTPError

import pytest

from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from storage_node.wire.client import PROGRESS_POLL_S
from tests.conftest import ClusterFactory
from tests.ringstead.one_machine.test_up import swift
from tests.support.cluster import TestCluster
from tests.support.live_files import remove_at_once
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def shown(cluster: TestCluster, name: str) -> dict[str, Any]:
    """What its process says of a device; empty while it can't be opened or there is no process."""
    try:
        answer = ask(control_path(cluster.data / "run", f"storage-{name}"), "status", timeout_s=60.0)
    except ClusterDown:
        return {}
    found: dict[str, Any] = answer["devices"].get(name, {})
    return found


def wait_for(cluster: TestCluster, condition: Callable[[], bool]) -> None:
    """Until something has come about, for minutes at most."""
    until(condition, cluster.logs)


def test_one_damaged_and_one_emptied_device_lose_nothing(make_cluster: ClusterFactory) -> None:
    """`up` starts, but one replica grants no login. Once the damaged device is repaired, the emptied one fills by itself."""
    cluster = make_cluster("--zones", "3", "--devices-per-zone", "1", "--workers", "1")
    swift(cluster, "PUT", "box")
    swift(cluster, "PUT", "box/name", b"content")
    assert cluster.stop() == 0
    devices = cluster.data / "devices"
    identity = (devices / "z1d1" / "device.json").read_bytes()
    (devices / "z1d1" / "device.json").write_bytes(b"rotten")
    shutil.rmtree(devices / "z2d1")
    (devices / "z2d1").mkdir()
    (devices / "z2d1" / "fence.json").write_text("{}")
    settings = cluster.data / "config" / "storage-z2d1.toml"
    settings.write_text(settings.read_text().replace("create_devices = false\n", ""))  # as in an earlier cluster

    cluster.start()
    with pytest.raises(HTTPError, match="503"):
        cluster.log_in()
    said = cluster.ringstead("device", "show", "z1d1", check=False).stderr
    assert "z1d1 is not open" in said
    assert "device.json can't be read" in said
    assert shown(cluster, "z2d1")["filling"]

    (devices / "z1d1" / "device.json").write_bytes(identity)
    wait_for(cluster, lambda: bool(shown(cluster, "z1d1")) and not shown(cluster, "z2d1")["filling"])
    assert shown(cluster, "z2d1")["object_count"] == shown(cluster, "z3d1")["object_count"]

    def readable() -> bool:
        try:
            return swift(cluster, "GET", "box/name") == b"content"
        except HTTPError:  # the proxy has not yet heard that the devices are back
            return False

    wait_for(cluster, readable)


def test_empty_mount_points_wait_for_the_operator(make_cluster: ClusterFactory) -> None:
    """A new cluster makes no device in them. Replaced devices are lost until the operator accepts that, and then work."""
    cluster = make_cluster("--zones", "3", "--devices-per-zone", "1", "--workers", "1")
    swift(cluster, "PUT", "box")
    swift(cluster, "PUT", "box/name", b"content")
    wait_for(cluster, lambda: cluster.ringstead("status", check=False).stdout.startswith("all data has 3 copies\n"))
    assert "is not empty" in cluster.ringstead("device", "replace", "z1d1", check=False).stderr
    assert cluster.stop() == 0
    folders = [cluster.data / "devices" / name for name in ("z1d1", "z2d1")]
    for folder in folders:
        shutil.rmtree(folder)
        folder.mkdir()

    cluster.start()
    assert cluster.ringstead("status", check=False).stdout.count("(not mounted?)") == 2
    for folder in folders:
        assert not any(folder.iterdir())
        said = cluster.ringstead("device", "replace", folder.name).stderr
        assert ("z1d1 is still being filled" in said) is (folder.name == "z2d1")
    wait_for(cluster, lambda: all(shown(cluster, folder.name) for folder in folders))
    status = cluster.ringstead("status", check=False)
    assert status.returncode == 4
    assert status.stdout.startswith("100% of the partitions are lost: z1d1 and z2d1 were replaced by empty devices")
    assert "nothing was changed" in cluster.ringstead("device", "accept-loss", check=False).stderr

    cluster.ringstead("device", "accept-loss", "--yes")
    wait_for(cluster, lambda: not any(shown(cluster, folder.name)["filling"] for folder in folders))
    assert swift(cluster, "GET", "box/name") == b"content"


def test_a_restored_device_brings_nothing_back(make_cluster: ClusterFactory) -> None:
    """Its folder is of before a deletion of which no note is left: clients never see the object, and no device keeps it."""
    cluster = make_cluster("--zones", "3", "--devices-per-zone", "1", "--workers", "1")
    swift(cluster, "PUT", "box")
    for name in ("kept", "deleted"):
        swift(cluster, "PUT", f"box/{name}", b"content")
    assert cluster.stop() == 0
    device = cluster.data / "devices" / "z1d1"
    shutil.copytree(device, cluster.data / "devices" / "backup")
    with (cluster.data / "config" / "daemons.toml").open("a") as settings:
        settings.write("\nreclaimer_age_s = 1.0\nreclaimer_interval_s = 1.0\n")
    cluster.start()
    names = ("z1d1", "z2d1", "z3d1")
    before = shown(cluster, "z1d1")["object_count"]
    swift(cluster, "DELETE", "box/deleted")
    wait_for(cluster, lambda: shown(cluster, "z1d1")["object_count"] != before)
    wait_for(cluster, lambda: not any(shown(cluster, name)["tombstone_count"] for name in names))
    # By then every proxy and daemon has asked how far the device has come. Tombstones are kept for weeks, not for a second.
    asked_s = monotonic() + PROGRESS_POLL_S + 2
    wait_for(cluster, lambda: monotonic() > asked_s)

    cluster.kill("storage", hold=True)
    remove_at_once(device)
    (cluster.data / "devices" / "backup").rename(device)
    assert swift(cluster, "GET", "box") == b"kept\n"
    cluster.release("storage")

    def is_filled() -> bool:
        assert swift(cluster, "GET", "box") == b"kept\n"
        with pytest.raises(HTTPError, match="404"):
            swift(cluster, "GET", "box/deleted")
        found = shown(cluster, "z1d1")
        return bool(found) and not found["filling"] and found["object_count"] != before

    wait_for(cluster, is_filled)
    assert swift(cluster, "GET", "box") == b"kept\n"
    assert len({shown(cluster, name)["object_count"] for name in names}) == 1

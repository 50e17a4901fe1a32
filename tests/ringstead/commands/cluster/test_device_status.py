"""Devices as people are told of them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio

from ringstead.commands.cluster.device_status import device_statuses, with_reasons
from ringstead.processes.control import serve_control
from ringstead.settings.config import ProxyConfig
from storage_node.wire.operations import Statistics
from tests.support.small_cluster import small_cluster

FENCED = Statistics(b"u" * 16, "d", 100, 40, 7, 5, 3, 1, 9, 2, 1, 1, 4, 1, 0, 50, 10, 0.5, 60, 0, "it clicks")


async def test_a_device_is_named_with_its_node() -> None:
    """Every machine has an `sdb`; and the command that releases it has to be given where it is."""
    async with small_cluster(3) as cluster:
        found = device_statuses(cluster.cluster, {0: None, 1: FENCED, 2: FENCED._replace(fenced="")})
    assert [device.state[0] for device in found] == ["down", "fenced", "up"]
    assert found[1].remarks == [
        "127.0.0.2/d1 takes no writes: it clicks (`ringstead device release d1` on 127.0.0.2 ends that)"
    ]


async def test_why_a_device_of_this_machine_is_down(tmp_path: Path) -> None:
    """Its process says what keeps it from being opened; what a device of another machine is called does not matter."""

    async def status(_: Mapping[str, Any]) -> dict[str, Any]:
        return {"devices": {}, "closed": {"d0": "it is not mounted", "d1": "it is not mounted"}}

    async with small_cluster(3) as cluster:
        found = device_statuses(cluster.cluster, {0: None, 1: None, 2: FENCED._replace(fenced="")})
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_control, tmp_path / "disks.control", {"status": status})
        settings = ProxyConfig(node=found[0].node, socket_dir=tmp_path)
        told = await trio.to_thread.run_sync(with_reasons, found, settings)
        nursery.cancel_scope.cancel()
    assert [device.remarks for device in told] == [
        [f"{found[0].title} can't be opened, and is tried again by itself: it is not mounted"],
        [],
        [],
    ]


async def test_a_disk_that_another_node_runs_without_may_not_be_mounted() -> None:
    """That is not said of one that is down for an unknown reason."""
    async with small_cluster(3) as cluster:
        found = device_statuses(cluster.cluster, {0: None, 1: None})
    told = with_reasons(found, ProxyConfig(node="192.0.2.1"), not_open=[0])
    assert ["not mounted?" in "".join(device.remarks) for device in told] == [True, False]

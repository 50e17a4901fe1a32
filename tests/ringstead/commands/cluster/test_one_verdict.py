"""`ringstead status`, the pages that show the same verdict, the documented alerts, and what a loss would mean."""

from __future__ import annotations

import json
import operator
import re
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.faults.test_repair import until
from tests.support.cluster import TestCluster

pytestmark = pytest.mark.cluster
DOCS = Path(__file__).resolve().parents[4] / "docs"
ALERTS = DOCS / "alerts.yml"
COMPARISON = re.compile(r"(ringstead_\w+)(?:\{.*?\})?\)? (==|>) ([0-9]+)")
OPERATORS = {"==": operator.eq, ">": operator.gt}
WITH_A_CERTIFICATE = {"ringstead_proxy_certificate_expiry_time_seconds"}
"""Shown only by proxies that serve HTTPS."""
WITH_A_POLICY = {
    f"ringstead_layout_{name}"
    for name in ("fragments", "fragments_wanted", "spare_fragments", "lost", "diverted", "room_bytes")
}
WITH_A_LINK = {f"ringstead_remote_{name}" for name in ("blocked_links", "failed_keys", "oldest_seconds")}
WITH_A_CONTROLLER = {
    "ringstead_controller_active",
    "ringstead_controller_database_bytes",
    "ringstead_controller_replication_lag_seconds",
    "ringstead_host_up",
    "ringstead_ring_disks_encryption",
    "ringstead_storage_used_bytes",
    "ringstead_storage_size_bytes",
    *(f"ringstead_ring_{name}" for name in ("disks", "disks_known", "disk_failed_copies", "disk_repairs")),
    *(f"ringstead_ring_{name}" for name in ("disk_repair_ratio", "disk_lost_bytes", "disks_full")),
    *(f"ringstead_ring_store_{name}" for name in ("bad_block_timestamp_seconds", "slow_copies")),
    *(f"ringstead_ring_{name}" for name in ("disks_without_checksums", "disk_unverified_blocks", "store_bad_blocks")),
    *(f"ringstead_ring_store_{name}_bytes" for name in ("room", "needed")),
}


def page(cluster: TestCluster, path: str) -> str:
    """What a page says; it must be 200."""
    with urllib.request.urlopen(f"{cluster.endpoint}{path}", timeout=20) as answer:
        return str(answer.read().decode())


def put(cluster: TestCluster, name: str) -> int:
    """The status of an upload."""
    account, token = cluster.log_in()
    request = urllib.request.Request(f"{account}/{name}", b"", {"X-Auth-Token": token}, method="PUT")
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        return error.code


def status(cluster: TestCluster, *options: str) -> tuple[int, str]:
    """Exit code and first line."""
    done = cluster.ringstead("status", *options, check=False)
    return done.returncode, done.stdout.splitlines()[0]


def alerts() -> dict[str, str]:
    """The documented alerts: names and expressions."""
    return dict(re.findall(r"- alert: (\w+)\n\s+expr: (.+)\n", ALERTS.read_text()))


def firing(cluster: TestCluster) -> set[str]:
    """The alerts that this scrape would raise, once it has lasted. Those that need a history are left out."""
    samples = [
        (sample.name, sample.value)
        for family in text_string_to_metric_families(page(cluster, "/metrics"))
        for sample in family.samples
    ]
    names = {name for name, _ in samples}
    fire = set()
    for alert, expression in alerts().items():
        if "ringstead_drive_" in expression:  # these are about the machine that runs the test
            continue
        assert (
            set(re.findall(r"ringstead_(?!cloud_)\w+", expression))
            <= names | WITH_A_CERTIFICATE | WITH_A_CONTROLLER | WITH_A_POLICY | WITH_A_LINK
        ), alert
        for name, sign, limit in COMPARISON.findall(expression):
            if any(OPERATORS[sign](value, float(limit)) for known, value in samples if known == name):
                fire.add(alert)
    return fire


def test_one_verdict_everywhere_while_machines_die(make_cluster: Callable[..., TestCluster]) -> None:
    """First one of three devices dies, then another: status, /healthcheck, alerts and `lose` say what clients then find."""
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1")
    assert put(cluster, "c") == 201
    until(lambda: status(cluster) == (0, "all data has 3 copies"), lambda: status(cluster))
    until(lambda: not firing(cluster), lambda: firing(cluster))
    until(lambda: page(cluster, "/healthcheck") == "OK\nall data has 3 copies\n", lambda: page(cluster, "/healthcheck"))
    explained = re.findall(r"`(ringstead_\w+)`", (DOCS / "operation/monitoring.md").read_text())
    shown = page(cluster, "/metrics")  # without a certificate, and so without its date
    assert [
        name
        for name in explained
        if f"\n# TYPE {name}" not in shown
        and name not in WITH_A_CERTIFICATE | WITH_A_CONTROLLER | WITH_A_POLICY
        and not name.startswith(
            ("ringstead_server_", "ringstead_storage_", "ringstead_cloud_")
        )  # these need a controller
        and not name.startswith(("ringstead_link_", "ringstead_remote_"))  # and these a replicated bucket
    ] == []
    lost = cluster.ringstead("zone", "lose", "z1").stdout
    assert "2 of 3 copies: do not stop z2 or z3" in lost

    cluster.kill("storage", 2, hold=True)
    assert status(cluster) == (0, "2 of 3 copies: do not stop z1 or z2")
    assert status(cluster, "--strict") == (3, "2 of 3 copies: do not stop z1 or z2")
    until(lambda: firing(cluster) == {"RingsteadFewerCopies", "RingsteadDeviceDown"}, lambda: firing(cluster))
    assert put(cluster, "c/two") == 201
    lost = cluster.ringstead("zone", "lose", "z1").stdout
    assert "writes fail: z1d1 and z3d1 are down" in lost
    assert "including devices that are already down: z3d1" in lost
    ring_toml = str(cluster.data / "ring.toml")
    cluster.ringstead("rebalance", "plan", check=False)  # makes the builder's files
    done = cluster.command("ring", "--file", ring_toml, "lose", "z1", "--json", check=False)
    answer = json.loads(done.stdout)
    assert (done.returncode, answer["down"], len(answer["partitions_below_majority"])) == (1, ["z3d1"], 4096)
    lost = cluster.command("ring", "--file", ring_toml, "lose", "z1", check=False).stdout
    assert lost.startswith("writes fail")
    assert "writes need enough handoffs" in lost
    assert re.findall(r"/(\w+) \(down\)", lost) == ["z3d1"]

    cluster.kill("storage", 1, hold=True)
    assert status(cluster) == (4, "writes fail: z2d1 and z3d1 are down; start one of them")
    until(lambda: firing(cluster) == {"RingsteadRequestsFail", "RingsteadDeviceDown"}, lambda: firing(cluster))
    failing = "OK\nwrites fail: z2d1 and z3d1 are down; start one of them\n"
    until(lambda: page(cluster, "/healthcheck") == failing, lambda: page(cluster, "/healthcheck"))
    assert put(cluster, "c/one") == 503
    assert "ok" not in cluster.ringstead("status", check=False).stdout.split()

    cluster.kill("storage", 0, hold=True)
    done = cluster.ringstead("status", check=False)
    assert (done.returncode, done.stderr.count("no device answers")) == (1, 1)
    for index in range(3):
        cluster.release("storage", index)
    until(lambda: status(cluster) == (0, "all data has 3 copies"), lambda: status(cluster))

"""A real guest runs on a backup that its disks have not fetched yet, through an outage of that and the loss of its host."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.nodes.cloud_site import FLOATING, SERVER, CloudNode, CloudSite, open_cloud_site
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(1800)]

MIB = 1 << 20
OLD = {
    "a file": "cat /root/old",
    "the volume's start": "dd if=/dev/vdc bs=1M count=8 2>/dev/null",
    "the volume's end": "dd if=/dev/vdc bs=1M skip=24 count=16 2>/dev/null",
}
NEW = {"a file": "cat /root/new", "a block": "dd if=/dev/vdc bs=4k skip=4097 count=1 2>/dev/null"}


def checksums(site: CloudSite, parts: dict[str, str]) -> dict[str, str]:
    with site.session() as guest:
        return {name: guest(f"{command} | md5sum") for name, command in parts.items()}


def fetches(node: CloudNode) -> list[dict[str, Any]]:
    """What `server show` says of the disks that still need their backup."""
    return [disk["fetch"] for disk in node.json(f"server show {SERVER}")["disk_safety"] if disk["fetch"]]


def host_of_guest(site: CloudSite) -> CloudNode:
    return next(node for node in site.nodes if node.guests())


@contextmanager
def frozen_backup_worker(node: CloudNode) -> Iterator[None]:
    """That machine gets no block of any backup."""
    own = os.readlink(f"/proc/{node.host.local.namespaces.pid}/ns/pid")
    pids = []
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(folder / "ns/pid") == own and b"services.backup_worker" in (folder / "cmdline").read_bytes():
                pids.append(int(folder.name))
    (pid,) = pids
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def back_up_and_delete(site: CloudSite) -> dict[str, str]:
    """Leave only the backup `night` of a server with a volume. Return the checksums of OLD."""
    one = site.nodes[0]
    site.add_guest()
    one(f"volume create data --size 64M --near {SERVER} --wait")
    one(f"volume attach data {SERVER} --wait")
    with site.session() as guest:
        guest.await_true("test -b /dev/vdc")
        guest("head -c 16000000 /dev/urandom >/root/old; dd if=/dev/urandom of=/dev/vdc bs=1M count=40; sync")
    old = checksums(site, OLD)
    one(f"backup create {SERVER} --name night --wait")
    one(f"server delete {SERVER} --wait")
    one("volume delete data --wait")
    return old


def test_a_guest_starts_from_its_backup_writes_and_loses_its_host() -> None:
    """The backup is deleted meanwhile. In the end the guest has all old and new data."""
    with open_cloud_site() as site:
        one = site.nodes[0]
        old = back_up_and_delete(site)
        one("volume ring set --pause-fetch")
        one(f"backup restore night --new-server {SERVER} --start-now --wait")
        one(f"floating-ip attach {FLOATING} {SERVER}")
        one("backup delete night --wait")
        assert one.json("backup list") == []
        with site.session() as guest:
            guest("head -c 3000000 /dev/urandom >/root/new")
            guest("dd if=/dev/urandom of=/dev/vdc bs=4k seek=4097 count=1; sync")
        new = checksums(site, NEW)
        assert "2 ring disks still need their backup" in one("status --strict", 3)
        assert "of backup night" in one(f"server show {SERVER}")

        first = "the volume's start"
        with site.session() as guest, ThreadPoolExecutor(1) as pool:
            with frozen_backup_worker(host_of_guest(site)):
                reading = pool.submit(guest, f"{OLD[first]} | md5sum")
                until(lambda: "paused (backup not there)" in one("server list"), "the guest is paused", poll_s=2)
            assert reading.result() == old[first]

        assert [each["left_bytes"] >= 12 * MIB for each in fetches(one)] == [True, True]
        lost = host_of_guest(site)
        other = site.nodes[lost.number % 3]
        lost.power_cut()
        until(lambda: any(node.guests() for node in site.nodes), "the guest starts elsewhere", poll_s=1)
        assert checksums(site, NEW) == new
        assert checksums(site, {"a file": OLD["a file"]}) == {"a file": old["a file"]}

        other("volume ring set --resume-fetch")
        until(lambda: not fetches(other), "all is fetched", poll_s=2)
        lost.power_on()
        until(lambda: other.json(f"server show {SERVER}")["safety"]["state"] == "safe", "it is safe", poll_s=3)
        with site.session() as guest:
            guest("echo 3 >/proc/sys/vm/drop_caches")
        assert (checksums(site, OLD), checksums(site, NEW)) == (old, new)

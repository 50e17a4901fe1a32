"""Any one of three machines is lost, and nobody gives a command. The tests share a cluster, and each leaves it running."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import pairwise
from typing import Any

import pytest

from ringstead.one_machine.hosts.namespaces import kill_inside
from ringstead.processes.control import ask, control_path
from ringstead.processes.liveness import SUPERVISOR
from ringstead.settings.config import RING_DISKS
from scheduler.libvirt.agent.servers.clocks import LAG_S_MIN
from tests.nodes.checker import Checker
from tests.nodes.cloud_site import FLOATING, SERVER, CloudNode, CloudSite, open_cloud_site
from tests.support.hosts import needs_hosts
from tests.support.operator import Session
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, pytest.mark.timeout(1800)]

ADDRESS = "10.231.0.100"
"""The cluster's."""
GUEST_S_MAX, API_S_MAX, AWAY_S = 45, 30, 120
SETTINGS = "/etc/ringstead/node.toml"
RING_PORT = 6301
GAP_S_MAX = 5.0
VOLUMES = ("vdc", "vdd", "vde")
"""Named as in the guest, where they follow the root disk and the config drive."""
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


@pytest.fixture(scope="module")
def shared_site() -> Iterator[CloudSite]:
    with open_cloud_site() as site:
        site.add_guest()
        site.nodes[1](f"node cluster-address set {ADDRESS}")
        yield site


@pytest.fixture
def site(shared_site: CloudSite) -> CloudSite:
    """With all machines on, and nothing to repair."""
    for node in shared_site.nodes:
        if not node.host.local.is_on:
            node.power_on()
    await_repair(shared_site)
    return shared_site


def await_repair(site: CloudSite) -> None:
    one = site.nodes[0]

    def is_safe() -> bool:
        """A controller that has just taken over has no verdict yet."""
        shown = one.json(f"server show {SERVER}") or {}
        return (shown.get("safety") or {}).get("state") == "safe"

    until(is_safe, "safe", poll_s=3)
    one("node may-stop --wait 240")


def worst_node(site: CloudSite) -> CloudNode:
    """That of the active controller, after the guest has moved there."""
    node = next(node for node in site.nodes if node.json("controller status")["active"])
    if not node.guests():
        node(f"host enable {node.name}")  # these tests fail a host more often than the controller puts up with
        node(f"server migrate {SERVER} --host {node.name} --wait")
    return node


def curl(site: CloudSite, url: str, *options: str) -> str:
    """The answer with its headers; empty unless it is a success."""
    trusted = ("--cacert", site.credentials()["OS_CACERT"], "--noproxy", "*")
    done = site.hosts.run_in_switch("curl", "-sfi", "--max-time", "4", *trusted, *options, url, check=False)
    return "" if done.returncode else done.stdout


def sign_in(site: CloudSite, address: str) -> str:
    user = f'{{"name": "admin", "domain": {{"id": "default"}}, "password": "{site.credentials()["OS_PASSWORD"]}"}}'
    scope = '{"project": {"name": "admin", "domain": {"id": "default"}}}'
    body = f'{{"auth": {{"identity": {{"methods": ["password"], "password": {{"user": {user}}}}}, "scope": {scope}}}}}'
    answer = curl(site, f"https://{address}:8081/identity/v3/auth/tokens", "--max-time", "60", "--json", body)
    return next(line.split()[1] for line in answer.splitlines() if line.lower().startswith("x-subject-token"))


def write_in_guest(site: CloudSite) -> str:
    """A synced file, and a writer that goes on; -> the file's checksum."""
    with site.session() as guest:
        checksum = guest("head -c 200000 /dev/urandom >/root/kept && sync && md5sum /root/kept")
        guest(f"setsid sh -c 'while sleep 1; do {BOOT_ID} >/root/writer; sync; done' >/dev/null 2>&1 &")
        return checksum


@contextmanager
def survived(site: CloudSite, lost: CloudNode) -> Iterator[None]:
    """The block makes the node fail. Guest, API and objects must then hold without it."""
    others = [node for node in site.nodes if node is not lost]
    checksum, token = write_in_guest(site), sign_in(site, others[0].address)
    checker = Checker(site, site.credentials(), [f"https://{node.address}:8080" for node in others])
    checker.store_first()

    def seconds_until(condition, what: str) -> float:
        until(condition, what, poll_s=0.5)
        return time.monotonic() - began_s

    def lists_servers() -> bool:
        return '"servers"' in curl(site, f"https://{ADDRESS}:8081/compute/v2.1/servers", "-H", f"X-Auth-Token: {token}")

    with checker.load(), ThreadPoolExecutor(1) as pool:
        checker.until_written(2)
        yield
        began_s = time.monotonic()
        print(f"{time.strftime('%T')} {lost.name} has failed")
        api = pool.submit(seconds_until, lists_servers, "the API answers")
        guest_s = seconds_until(lambda: any(node.guests() for node in others), "the guest starts elsewhere")
        print(f"the API answered after {api.result():.1f} s, and the guest started after {guest_s:.1f} s")
        with site.session() as guest:
            assert guest("md5sum /root/kept") == checksum
    assert not checker.seen["refused"] + checker.seen["no answer"], checker.seen
    checker.verify(f"https://{ADDRESS}:8080")
    checker.delete_all()
    assert (api.result() < API_S_MAX, guest_s < GUEST_S_MAX) == (True, True)


def test_the_node_with_the_guest_and_the_controller_dies(site: CloudSite) -> None:
    """The guest returns at its floating address with its synced data, and `status` names the dead node."""
    lost = worst_node(site)
    with survived(site, lost):
        lost.power_cut()
    other = site.nodes[lost.number % 3]
    assert f"{lost.name} is down" in other("status", None)
    assert "no controller would be active" in other(f"zone lose z{other.number}")


@full_size_only
def test_all_processes_die_and_the_kernel_answers(site: CloudSite) -> None:
    """Refused connections are no sign of life."""
    lost = worst_node(site)
    try:
        with survived(site, lost):
            lost.signal_all(signal.SIGKILL)
    finally:
        lost.power_cut()


@full_size_only
@pytest.mark.parametrize("fault", [CloudNode.unplugged, CloudNode.frozen])
def test_a_node_returns_after_two_minutes(site: CloudSite, fault) -> None:
    """Its old guest writes nothing, breaks no connection of the new one, and is destroyed."""
    lost = worst_node(site)
    with ExitStack() as away:
        with survived(site, lost):
            away.enter_context(fault(lost))
            back_s = time.monotonic() + AWAY_S
        with site.session() as guest:
            guest("echo new >/root/writer; sync")
            until(lambda: time.monotonic() > back_s, "two minutes pass")
            away.close()
            until(lambda: not guest("true") and not lost.guests(), "the old guest is destroyed", poll_s=0.3)
            await_repair(site)
            assert guest("echo 3 >/proc/sys/vm/drop_caches; cat /root/writer") == "new"


@full_size_only
@pytest.mark.parametrize("offset", [0, 1], ids=["the guest's host stays off", "another stays off"])
def test_any_two_return_after_a_power_cut(site: CloudSite, offset: int) -> None:
    """The guest answers through its router, and has its synced data."""
    stays_off = site.nodes[(worst_node(site).number - 1 + offset) % 3]
    checksum = write_in_guest(site)
    for node in site.nodes:
        node.power_cut()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(CloudNode.power_on, set(site.nodes) - {stays_off}))
    with site.session() as guest:
        print(f"{time.strftime('%T')} the guest answers at {FLOATING}")
        assert guest("md5sum /root/kept") == checksum
    assert sign_in(site, ADDRESS)


@full_size_only
def test_a_node_with_many_guests_and_a_standby_dies(site: CloudSite) -> None:
    """The active controller notices it by itself."""
    active, names = worst_node(site), [f"s{number}" for number in range(8)]
    lost = site.nodes[active.number % 3]
    zone = f"--zone z{lost.number} --leave-zone"
    active(f"host enable {lost.name}")
    with ExitStack() as stack:
        for name in names:
            active(f"server create {name} --flavor demo --image demo --network lan {zone} --wait")
            stack.callback(active, f"server delete {name} --wait")
        lost.power_cut()
        print(f"{time.strftime('%T')} {lost.name} has failed")
        until(lambda: sum(len(node.guests()) for node in site.nodes) == 1 + len(names), "all guests run")


class SyncedWrites:
    """Has the guest write and sync in a loop. It is timed here, because a paused guest's clock hides the pause."""

    def __init__(self, guest: Session, files: list[str]) -> None:
        self.is_ending = False
        self._files = " ".join(files)
        self.gaps_s: dict[str, float] = {}
        self._guest = guest
        self._ends_s = [time.monotonic()]

    def run(self) -> None:
        """Write to one file after the other, until `is_ending`. An I/O error raises AssertionError."""
        write = "dd if=/dev/urandom of=$file bs=64k count=4 conv=notrunc,fsync"
        while not self.is_ending:
            self._guest(f"(for file in {self._files}; do {write} || exit; done)")
            self._ends_s.append(time.monotonic())

    @contextmanager
    def timed(self, what: str) -> Iterator[None]:
        """Note the longest time between two writes, during the block and until the guest has written again."""
        first = len(self._ends_s) - 1
        yield
        wanted = len(self._ends_s) + 10
        until(lambda: len(self._ends_s) >= wanted, "the guest writes")
        self.gaps_s[what] = max(later - earlier for earlier, later in pairwise(self._ends_s[first:]))
        print(f"GAP {what}: {self.gaps_s[what]:.2f} s at load {os.getloadavg()[0]:.1f}")


def supervisor(node: CloudNode, operation: str, **arguments: object) -> dict[str, Any]:
    return ask(control_path(node.state / "run", SUPERVISOR), operation, 60, **arguments)


def disk_service(node: CloudNode) -> dict[str, Any]:
    return next(each for each in supervisor(node, "status")["services"] if each["name"] == RING_DISKS)


def has_right_time(guest: Session) -> bool:
    """Allows for the lag that the host leaves alone, and for whole seconds."""
    before_s = time.time()
    return before_s - LAG_S_MIN - 1 <= int(guest("date +%s")) <= time.time() + 1


@contextmanager
def eager_workers(site: CloudSite) -> Iterator[None]:
    """From each node's next start on, even an emulated guest is busy enough for a worker."""
    originals = [(node, node.host.run("cat", SETTINGS).stdout) for node in site.nodes]
    try:
        for node, text in originals:
            heading = "" if "[compute]\n" in text else "\n[compute]\n"
            changed = (text + heading).replace("[compute]\n", "[compute]\nring_busy_requests = 1\n")
            node.host.run("sh", "-c", f"cat >{SETTINGS}", input=changed)
        yield
    finally:
        for node, text in originals:
            node.host.run("sh", "-c", f"cat >{SETTINGS}", input=text)


@contextmanager
def attached_volumes(site: CloudSite) -> Iterator[None]:
    """Give the guest the VOLUMES, on the ring."""
    node = site.nodes[0]
    with ExitStack() as stack:
        for name in VOLUMES:
            node(f"volume create {name} --size 64M --storage ring --wait")
            stack.callback(node, f"volume delete {name} --wait")
            node(f"volume attach {name} {SERVER} --wait")
            stack.callback(node, f"volume detach {name} --wait")
        yield


def await_worker(node: CloudNode) -> None:
    """Wait until a child of the node's disk service has a copy's data open."""
    script = f"for pid in $(pgrep -P {disk_service(node)['pid']}); do readlink /proc/$pid/fd/*; done"
    until(lambda: ".data\n" in node.host.run("sh", "-c", script, check=False).stdout, "the disk has a worker", poll_s=1)


@full_size_only
def test_a_guest_writes_on_through_restarts_and_a_crash(site: CloudSite) -> None:
    """No round of writes to four disks takes five seconds or fails, with or without workers. The clock is right afterwards.

    QEMU connects to each disk at its first request, so the waits of one round add up.
    """
    holder = next(node for node in site.nodes if node.guests())

    def restart(node: CloudNode, condition: str) -> None:
        old = disk_service(node)
        with writes.timed(f"restart of {'the holder' if node is holder else node.name}, {condition}"):
            assert "guests" not in node("node restart")
            await_repair(site)
        new = disk_service(node)
        assert (new["pid"] != old["pid"], new["state"], new["deaths"]) == (True, "ready", 0)

    with attached_volumes(site), site.session() as guest, ThreadPoolExecutor(1) as pool:
        before = guest(BOOT_ID)
        devices = [f"/dev/{name}" for name in VOLUMES]
        guest.await_true(f"test -b {devices[-1]}")
        writes = SyncedWrites(guest, ["/root/busy", *devices])
        writing = pool.submit(writes.run)
        try:
            with eager_workers(site):
                for node in site.nodes:
                    restart(node, "without a worker")
            for node in site.nodes:
                with writes.timed(f"handover on {node.name}"):
                    await_worker(node)
                restart(node, "with a worker")
            with writes.timed("kill -9"):
                supervisor(holder, "send", name=RING_DISKS, signal="SIGKILL")
                await_repair(site)
        finally:
            writes.is_ending = True
            writing.result()
        assert guest(BOOT_ID) == before
        assert "I/O error" not in guest("dmesg")
        until(lambda: has_right_time(guest), "the guest's clock is right", timeout_s=30)
    assert max(writes.gaps_s.values()) < GAP_S_MAX, writes.gaps_s


@full_size_only
def test_a_failed_restart_leaves_a_node_that_starts(site: CloudSite) -> None:
    """The guest is not restarted elsewhere. Its long pause ends without an error, and its clock is set."""
    holder = next(node for node in site.nodes if node.guests())
    with site.session() as guest:
        before = guest(BOOT_ID)
        guest("setsid sh -c 'for i in $(seq 300); do date >/root/busy; sync; sleep 0.2; done' >/dev/null 2>&1 &")
    settings = holder.host.run("cat", SETTINGS).stdout
    holder.host.run("sed", "-i", "-e", f"1i port = {RING_PORT}", "-e", "/^port *=/d", SETTINGS)  # it is in use
    try:
        assert "the node does not start: port" in holder("node restart", 1)
    finally:
        holder.host.run("sh", "-c", f"cat >{SETTINGS}", input=settings)
    holder("node start")
    await_repair(site)
    with site.session() as guest:
        assert guest(BOOT_ID) == before
        assert "I/O error" not in guest("dmesg")
        until(lambda: has_right_time(guest), "the guest's clock is right", timeout_s=30)


@full_size_only
def test_a_drill_reports_the_failover(site: CloudSite) -> None:
    """It does nothing without consent, or from inside the zone."""
    lost = worst_node(site)
    other, drill = site.nodes[lost.number % 3], f"zone rehearse z{lost.number}"
    other(f"host enable {lost.name}")
    assert "this node is in that zone" in lost(drill, 2)
    assert "nothing was cut off" in other(drill, 1)
    assert f"{SERVER} restarted on n" in other(f"{drill} --yes")
    assert [len(node.guests()) for node in site.nodes].count(1) == 1


@full_size_only
@pytest.mark.parametrize("with_machine", [False, True])
def test_a_cut_ends_with_its_command(site: CloudSite, with_machine: bool) -> None:
    """A second drill is refused meanwhile."""
    lost, other = [node for node in site.nodes if not node.guests()]
    words = ["zone", "rehearse", f"z{lost.number}", "--yes", "--for", "5m"]

    def is_cut() -> bool:
        return "ringstead_drill" in lost.host.run("nft", "list", "tables").stdout

    other(f"host enable {lost.name}")
    command = other.host.local.namespaces.start([sys.executable, "-m", "ringstead", *words], other.host.agent_log)
    until(is_cut, other.host.agent_log.read_text, poll_s=1)
    assert "will be cut off" not in other(" ".join(words), 1)
    with other.unplugged() if with_machine else nullcontext():
        kill_inside(command)
        until(lambda: not is_cut(), "the cut ends", timeout_s=30)

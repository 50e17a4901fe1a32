"""An exercise on the simulator: it uses every operation, reports each fault with a remedy, and leaves nothing."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import scheduler.drivers
from scheduler.drivers.checks import Status
from scheduler.exercise import scratch, steps
from scheduler.lifecycle.observed import repair
from scheduler.xen.driver import XenPool
from scheduler.xensim.model import guest, storage
from scheduler.xensim.model.latency import Latencies
from scheduler.xensim.model.schema import NULL
from tests.scheduler.checked import CheckedCloud, checked_cloud, only_steps, with_status
from tests.scheduler.xen.simulated import free_port
from tests.support.sizes import FULL_SIZE

pytestmark = pytest.mark.slow

PARTS = {
    "Hypervisor": "",
    "BackupVerbs": "backups",
    "ChangeVerbs": "changes",
    "CheckVerbs": "checks",
    "ConsoleVerbs": "consoles",
    "DisownVerbs": "disowning",
    "MarkVerbs": "task_marks",
    "Networking": "networking",
}
"""By protocol of the driver interface: the attribute of a driver that implements it."""
NOT_ON_POOLS = {
    "ImageSource": "the caller implements it",
    "SerialVerbs": "the simulator's pools lack it; `tests.scheduler.libvirt.test_cloud` exercises it",
    "MetricStore": "the caller implements it",
    "Notes": "the caller implements it",
    "PlanSource": "the caller implements it",
    "Fabric": "the simulator's pools lack it; `tests.networks` exercises it",
    "HardwareVerbs": "the simulator's pools lack it",
    "ImportVerbs": "the simulator's pools lack it",
    "InstantVerbs": "the simulator's pools lack it",
    "LimitVerbs": "the simulator's pools lack it",
    "ProgramVerbs": "the simulator's pools lack it",
    "RevertVerbs": "the simulator's pools lack it",
    "StorageVerbs": "it would affect other servers",
    "RingVerbs": "it would affect other servers",
    "FencingVerbs": "it is about hosts that are silent",
    "FailoverVerbs": "it is about hosts that are lost",
    "MetricVerbs": "it only reads, and the controller does that all the time",
    "AccessVerbs": "it changes only the driver's own settings",
    "CheckVerbs.inspect": "it is the check without --exercise",
    "CheckVerbs.remedy": "it only explains a failure",
    "CheckVerbs.without_secrets": "it only explains a failure",
    "CheckVerbs.scratch": "the controller's own connection makes the scratch connection",
}
"""The protocols and methods that are no operations on a pool, and why."""


def interface() -> set[str]:
    """`Protocol.method` for all of `scheduler.drivers`."""
    found = set()
    for each in pkgutil.iter_modules(scheduler.drivers.__path__, "scheduler.drivers."):
        for name, value in vars(importlib.import_module(each.name)).items():
            if getattr(value, "_is_protocol", False) and value.__module__ == each.name and name not in NOT_ON_POOLS:
                methods = (key for key, member in vars(value).items() if inspect.isfunction(member) and key[0] != "_")
                found |= {f"{name}.{method}" for method in methods}
    return found - NOT_ON_POOLS.keys()


class Recorded:
    """Notes which methods of a driver its user calls; not those that the driver calls itself."""

    def __init__(self, inner: Any, protocol: str, used: set[str]) -> None:
        self._inner, self._protocol, self._used = inner, protocol, used

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._inner, name)
        for protocol, attribute in PARTS.items():
            if (self._protocol, name) == ("Hypervisor", attribute):
                return Recorded(value, protocol, self._used)
        if not callable(value):
            return value

        def call(*args: Any, **keywords: Any) -> Any:
            self._used.add(f"{self._protocol}.{name}")
            return value(*args, **keywords)

        return call


async def test_an_exercise_passes_and_uses_every_operation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the operation is listed with a reason. Meanwhile no NIC leaves its host, and the reconciler finds nothing."""
    used: set[str] = set()
    # Hosts keep a disk for a while after each export, as real ones do.
    async with checked_cloud(tmp_path, latencies=Latencies(factor=0.001, release_s=500.0)) as cloud:
        checks, before = cloud.tools.pools.hypervisor("p1").checks, cloud.contents()
        connect, run = checks.scratch, steps._run
        monkeypatch.setattr(checks, "scratch", lambda: Recorded(connect(), "Hypervisor", used))
        differences, joined = [], set()

        async def run_and_compare(step: steps.Step, on: scratch.Scratch) -> Any:
            result = await run(step, on)
            if step.name in ("start a server", "snapshot a volume"):
                differences.extend(await repair.compare(cloud.tools, pause_s=0))
            return result

        def note_nics() -> None:
            joined.update(len(network["PIFs"]) for network in cloud.sim.rows("network") if network["VIFs"])

        monkeypatch.setattr(steps, "_run", run_and_compare)
        monkeypatch.setattr(cloud.sim.server, "_note", note_nics)
        findings = await cloud.exercise("debian")
        assert not (wrong := with_status(findings, Status.FAILURE, Status.WARNING)), repr(wrong)
        assert with_status(findings, Status.SKIPPED).keys() == {"disable a host", "declare a host dead"}
        assert (cloud.contents(), differences, joined) == (before, [], {0})
    assert interface() - used == {f"Hypervisor.{name}" for name in steps.NEVER_EXERCISED}


def fails(method: str, *error: str) -> Callable[[CheckedCloud, pytest.MonkeyPatch], None]:
    """A fault in which a message always ends in this error."""
    return lambda cloud, _: cloud.sim.fault(method, error=list(error))


def weak_role(cloud: CheckedCloud, _: pytest.MonkeyPatch) -> None:
    """The pool's administrator has taken a role away."""
    cloud.sim.add_user("root", "vm-power-admin")


def rotting_storage(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Disks lose a byte before they are exported."""
    pool = cloud.sim.pool()
    take = pool.faults.take

    def damage(method: str, arguments: Any) -> Any:
        for vdi in cloud.sim.disks() if method == "http.export_raw_vdi" else ():
            with pool.disks.open(storage.key_of(vdi), write=True) as disk:
                disk.write(510, b"\0")
        return take(method, arguments)

    monkeypatch.setattr(pool.faults, "take", damage)


def no_guest_tools(_: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """The image has none."""
    monkeypatch.setattr(guest, "boot", lambda pool, vm: None)
    monkeypatch.setattr(scratch, "GUEST_S_MAX", 0.1)


def nbd_firewalled(cloud: CheckedCloud, _: pytest.MonkeyPatch) -> None:
    """Nothing listens where the hosts say that NBD is."""
    servers = cloud.sim.pool().nbd_servers
    for ref, describe in servers.items():
        servers[ref] = lambda describe=describe: {**describe(), "port": free_port([str(describe()["address"])])}


def no_suspend_sr(cloud: CheckedCloud, _: pytest.MonkeyPatch) -> None:
    """The default SR was removed, and no other was named."""
    cloud.change(cloud.sim.pool().row, suspend_image_SR=NULL, default_SR=NULL)
    for host in cloud.sim.rows("host"):
        cloud.change(host, suspend_image_sr=NULL)


FAULTS = {
    "full SR": (fails("VDI.create", "SR_BACKEND_FAILURE_44", "", "There is insufficient space"), "create a volume",
                "insufficient space", "xe sr-scan"),
    "rotting storage": (rotting_storage, "export a raw disk", "differs from", "--sr"),
    "long chain": (fails("VDI.snapshot", "SR_BACKEND_FAILURE_109", "", "The snapshot chain is too long"),
                   "snapshot a volume", "too long", "coalesced"),
    "weak role": (weak_role, "create and delete a VLAN", "vlan.create", "xe subject-role-add"),
    "NBD firewalled": (nbd_firewalled, "read changed blocks, as a backup does", "NBD", "10809"),
    "no VT-x": (fails("VM.start_on", "VM_HVM_REQUIRED"), "start a server", "VM_HVM_REQUIRED", "VT-x"),
    "broken switch": (lambda cloud, _: cloud.sim.fault("host.call_plugin", argument="add-rule", error=["3", "ovs-ofctl"]),
                      "apply and remove a security group", "ovs-ofctl", "ovs-vsctl show"),
    "no guest tools": (no_guest_tools, "wait for the guest tools", "no tools", "--image"),
    "no suspend SR": (no_suspend_sr, "suspend and resume", "VM_NO_SUSPEND_SR", "suspend-image-SR"),
    "other CPU": (fails("VM.pool_migrate", "VM_INCOMPATIBLE_WITH_THIS_HOST", "", "", "missing CPU features"),
                  "move to another host, running", "CPU features", "reboot all hosts"),
}  # fmt: skip
"""How each is injected, the step that meets it, and words of what is seen and of the remedy."""


@pytest.mark.parametrize("fault", FAULTS)
async def test_each_of_ten_faults_is_reported_with_a_remedy(
    fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is the first failure, and nothing is left. At full size, all other steps run too."""
    inject, step, seen, remedy = FAULTS[fault]
    if not FULL_SIZE:
        only_steps(monkeypatch, step)
    async with checked_cloud(tmp_path) as cloud:
        before = cloud.contents()
        inject(cloud, monkeypatch)
        first, *_ = with_status(await cloud.exercise("debian"), Status.FAILURE).values()
        assert (first.subject, seen in first.seen, remedy in first.remedy) == (step, True, True), first
        assert cloud.contents() == before


async def test_skipped_steps_say_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No image, no second SR, or a step that failed; steps that need none of these still run."""
    wanted = ("suspend and resume", "move with the disk, stopped", "copy a snapshot", "reset")
    only_steps(monkeypatch, *wanted)
    async with checked_cloud(tmp_path, hosts=1, shared_bytes=0) as cloud:
        cloud.sim.fault("VDI.snapshot", error=["SR_OPERATION_NOT_SUPPORTED"])
        found = {each.subject: each.seen or each.status.value for each in await cloud.exercise()}
    assert [found[name] for name in wanted] == [
        "needs guest tools (--image)",
        "no second SR has room",
        "needs: snapshot a volume",
        "ok",
    ]


async def test_a_defect_is_a_finding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It names the module, hides secrets, and does not end the exercise."""

    async def broken(*_: object) -> None:
        raise KeyError("opensesame OpaqueRef:1234")

    only_steps(monkeypatch, "grow a volume", "create a private network")
    monkeypatch.setattr(XenPool, "resize_disk", broken)
    async with checked_cloud(tmp_path) as cloud:
        findings = await cloud.exercise()
    (defect,) = with_status(findings, Status.FAILURE).values()
    assert defect.seen.startswith(f"KeyError in {__name__}:")
    assert (defect.seen.partition(": ")[2], defect.remedy) == ("'*** OpaqueRef:***'", steps.SEND_REPORT)
    assert "create a private network" in with_status(findings, Status.OK)

"""Safety: whatever an operator does with other tools, Ringstead never starts, changes or deletes what it did not make.

A controller creates, moves, deletes and reconciles servers and volumes, while an operator clones, copies, restores,
renames, moves, starts and removes what is in the same pools: between the controller's orders, and between any two
calls of one. Everything that the operator's calls bring into being is theirs, except where they only move what is
ours. Before each of their calls, and after each order, all that is theirs must be as they left it.
"""

from __future__ import annotations

import contextlib
import random
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any, ClassVar

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import SchedulerError
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.servers import creation_operations, server_operations, snapshot_operations
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.lifecycle.volumes import volume_operations
from scheduler.records.types import ServerRecord, SnapshotRecord, VolumeRecord
from scheduler.xen.pool import ownership
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from tests.scheduler.xen.direct import Calls, Cloud
from tests.support.sizes import FULL_SIZE

pytestmark = pytest.mark.slow

STEPS = 10_000 if FULL_SIZE else 120
STEPS_PER_HISTORY = 30
NAMES = ["web", "db"]
WATCHED = ("name_label", "other_config", "power_state", "SR", "virtual_size", "is_a_template", "memory_static_max")


class Operator:
    """Somebody with Xen Orchestra. `theirs` is what they made, as they left it."""

    def __init__(self, cloud: Cloud) -> None:
        self.pools = [Calls(cloud.site, pool) for pool in cloud.site.pools]
        self.theirs: dict[str, tuple[Any, ...]] = {}
        self.snapshots: dict[str, list[str]] = {}
        """Disks of their snapshots, by the snapshots' references."""
        self.backups: list[tuple[dict[str, Any], list[tuple[dict[str, Any], dict[str, Any]]]]] = []
        self.done: Counter[str] = Counter()

    def things(self) -> dict[str, Row]:
        """All VMs and disks of all pools."""
        return {row.ref: row for calls in self.pools for cls in ("VM", "VDI") for row in calls.pool.database.rows(cls)}

    def check(self) -> None:
        """All that is theirs is there, as they left it."""
        things = self.things()
        self.follow(things)
        for ref, before in self.theirs.items():
            assert ref in things, f"{before[0]} was removed"
            assert self.poll(things[ref]) == before

    def follow(self, things: dict[str, Row]) -> None:
        """Snapshots go along when their server moves, with their disks: to other references, and disks to other UUIDs."""
        for ref, disks in list(self.snapshots.items()):
            uuid = self.theirs[ref][1]
            found = [row for row in things.values() if row.cls == "VM" and row.uuid == uuid]
            assert len(found) == 1, f"{self.theirs[ref][0]} was removed"
            there = self.disks_in(found[0])
            if found[0].ref == ref and there == disks:
                continue
            sizes = sorted(self.size(self.theirs.pop(disk)) for disk in disks)
            assert sizes == sorted(self.size(self.poll(things[disk])) for disk in there)
            self.theirs[found[0].ref] = self.theirs.pop(ref)
            self.theirs |= {disk: self.poll(things[disk]) for disk in there}
            del self.snapshots[ref]
            self.snapshots[found[0].ref] = there

    def disks_in(self, vm: Row) -> list[str]:
        """References of a VM's disks."""
        calls = next(calls for calls in self.pools if vm in calls.pool.database.rows("VM"))
        return [vbd["VDI"] for vbd in calls.pool.database.all("VBD", vm["VBDs"]) if vbd["type"] == "Disk"]

    def size(self, seen: tuple[Any, ...]) -> str:
        """Of a disk that was looked at."""
        return str(dict(seen[2:])["virtual_size"])

    def poll(self, row: Row) -> tuple[Any, ...]:
        """What must not change."""
        values = [(name, str(row[name])) for name in WATCHED if name in row.schema.fields]
        return (f"{row.cls} {row['name_label']} ({row.uuid})", row.uuid, *values)

    def act(self, number: int) -> None:
        """Do something, decided by a number: the first that the pools allow now."""
        self.check()
        chance, before = random.Random(number), self.things()
        kept = None
        actions = [(name, calls) for name in dir(self) if name.startswith("do_") for calls in self.pools]
        for action, calls in chance.sample(actions, len(actions)):
            with contextlib.suppress(Failure, IndexError):  # not allowed, or there is nothing to do it with
                kept = getattr(self, action)(calls, chance)
                self.done[action] += 1
                break
        after = self.things()
        made = {ref for ref in after.keys() - before.keys() if ref not in (kept or ())}
        self.theirs = {ref: self.poll(after[ref]) for ref in {*self.theirs, *made} if ref in after}
        snapshots = [after[ref] for ref in self.theirs if after[ref].cls == "VM" and after[ref]["is_a_snapshot"]]
        self.snapshots = {row.ref: self.disks_in(row) for row in snapshots}

    def vms(self, calls: Calls) -> list[Row]:
        """VMs and snapshots, without those that every pool has."""
        rows = calls.pool.database.rows("VM")
        return [vm for vm in rows if not vm["is_control_domain"] and not vm["is_default_template"]]

    def disks(self, calls: Calls) -> list[Row]:
        """Disks."""
        return [vdi for vdi in calls.pool.database.rows("VDI") if not vdi["is_tools_iso"]]

    def name(self, chance: random.Random, row: Row) -> str:
        """One of its own, one of another server, or the same again."""
        return str(chance.choice([f"copy {chance.randrange(100)}", chance.choice(NAMES), row["name_label"]]))

    def do_clone(self, calls: Calls, chance: random.Random) -> None:
        """`VM.clone`, which copies all tags."""
        vm = chance.choice(self.vms(calls))
        calls("VM.clone", vm.ref, self.name(chance, vm))

    def do_copy(self, calls: Calls, chance: random.Random) -> None:
        """`VM.copy`."""
        vm = chance.choice(self.vms(calls))
        calls("VM.copy", vm.ref, self.name(chance, vm), "OpaqueRef:NULL")

    def do_snapshot(self, calls: Calls, chance: random.Random) -> None:
        """As backups do."""
        vm = chance.choice([vm for vm in self.vms(calls) if not vm["is_a_snapshot"]])
        calls("VM.snapshot", vm.ref, self.name(chance, vm), [])

    def do_copy_disk(self, calls: Calls, chance: random.Random) -> None:
        """A disk alone."""
        vdi, method = chance.choice(self.disks(calls)), chance.choice(["clone", "copy", "snapshot"])
        calls(f"VDI.{method}", vdi.ref, *([vdi["SR"]] if method == "copy" else []))

    def do_back_up(self, calls: Calls, chance: random.Random) -> None:
        """Keep the records of a VM and its disks."""
        vm = chance.choice(self.vms(calls))
        database = calls.pool.database
        vbds = [vbd for vbd in database.all("VBD", vm["VBDs"]) if vbd["type"] == "Disk"]
        disks = [(vbd.record(), database.get("VDI", vbd["VDI"]).record()) for vbd in vbds]
        self.backups.append((vm.record(), disks))

    def do_restore(self, calls: Calls, chance: random.Random) -> None:
        """Make a VM and disks from stored records, `other_config` included, as Xen Orchestra does."""
        record, disks = chance.choice(self.backups)
        record = {**record, "affinity": "OpaqueRef:NULL", "is_a_template": False, "suspend_SR": "OpaqueRef:NULL"}
        vm = calls("VM.create", record)
        sr = next(sr for sr in calls.pool.database.rows("SR") if sr["type"] == "nfs")
        for vbd, vdi in disks:
            disk = calls("VDI.create", {**vdi, "SR": sr.ref})
            calls("VBD.create", {**vbd, "VM": vm, "VDI": disk, "userdevice": "autodetect"})

    def do_rename(self, calls: Calls, chance: random.Random) -> None:
        """Whatever it is."""
        row = chance.choice([*self.vms(calls), *self.disks(calls)])
        calls(f"{row.cls}.set_name_label", row.ref, self.name(chance, row))

    def do_power(self, calls: Calls, chance: random.Random) -> None:
        """Start it, or switch it off."""
        vm = chance.choice(self.vms(calls))
        if vm["power_state"] == "Halted":
            calls("VM.start", vm.ref, False, False)
        else:
            calls("VM.hard_shutdown", vm.ref)

    def do_move(self, calls: Calls, chance: random.Random) -> None:
        """To the pool's other host."""
        vm = chance.choice([vm for vm in self.vms(calls) if vm["power_state"] == "Running"])
        host = next(host for host in calls.pool.database.rows("host") if host.ref != vm["resident_on"])
        calls("VM.pool_migrate", vm.ref, host.ref, {"live": "true"})

    def do_move_disk(self, calls: Calls, chance: random.Random) -> set[str]:
        """To another SR: what was ours is ours there, under another UUID."""
        vdi = chance.choice(self.disks(calls))
        sr = chance.choice([sr for sr in calls.pool.database.rows("SR") if sr["type"] != "iso" and sr.ref != vdi["SR"]])
        moved = calls("VDI.pool_migrate", vdi.ref, sr.ref, {})
        return set() if vdi.ref in self.theirs else {moved}

    def do_remove(self, calls: Calls, chance: random.Random) -> None:
        """A VM with its disks."""
        vm = chance.choice(self.vms(calls))
        disks = [vbd["VDI"] for vbd in calls.pool.database.all("VBD", vm["VBDs"]) if vbd["type"] == "Disk"]
        if vm["power_state"] != "Halted":
            calls("VM.hard_shutdown", vm.ref)
        calls("VM.destroy", vm.ref)
        for disk in disks:
            calls("VDI.destroy", disk)


class Operators(RuleBasedStateMachine):
    """One history."""

    reached: ClassVar[Counter[str]] = Counter()
    """What the operator and the controller have done, over all histories."""

    def __init__(self) -> None:
        super().__init__()
        self._folder = tempfile.TemporaryDirectory(prefix="ringstead-operators-")
        self._calls = 0
        self._interruptions: dict[int, int] = {}
        self.cloud = Cloud(Path(self._folder.name), self._change)
        self.operator = Operator(self.cloud)
        self.cloud.run(self.cloud.poll)

    def teardown(self) -> None:
        """Count, and clear away."""
        Operators.reached.update(self.operator.done)
        self._folder.cleanup()

    def _change(self) -> None:
        """The controller is about to change something in a pool."""
        self._calls += 1
        number = self._interruptions.pop(self._calls, None)
        if number is not None:
            self.operator.act(number)

    def _order(self, name: str, order: Any) -> None:
        """Give an order and have it carried out, with the operator in between."""
        try:
            self.cloud.ask(order)
        except SchedulerError:
            return
        self._calls, self._interruptions = 0, self._between()
        self.cloud.run(self.cloud.settle)
        self._interruptions = {}
        self.operator.check()
        Operators.reached[name] += 1

    @initialize(number=st.integers(0, 1 << 64))
    def begin(self, number):
        """There is something to copy. The number decides what the operator does, and when."""
        self.chance = random.Random(number)
        self.create("web", stopped=True)

    @invariant()
    def count(self):
        """Hypothesis calls this after each step."""
        Operators.reached["steps"] += 1

    @rule()
    def operate(self):
        """The operator does something."""
        self.operator.act(self.chance.getrandbits(32))

    def _between(self) -> dict[int, int]:
        """What the operator does in the middle of an order: before which of its changes, and a number for each."""
        return {self.chance.randrange(1, 40): self.chance.getrandbits(32) for _ in range(self.chance.randrange(3))}

    @rule(name=st.sampled_from(NAMES), stopped=st.booleans())
    def create(self, name, stopped):
        """A server, from one of the pools' templates."""
        wanted = NewServer(name, "demo", "small", template="Alpine Linux 3", stopped=stopped)
        self._order("create", lambda transaction: creation_operations.create_server(transaction, wanted))

    @rule(name=st.sampled_from(NAMES))
    def delete(self, name):
        """A server, with all that goes with it."""
        self._order("delete", lambda transaction: server_operations.delete_server(transaction, name, "demo"))

    @rule(name=st.sampled_from(NAMES), action=st.sampled_from([PowerAction.START, PowerAction.CUT]))
    def power(self, name, action):
        """Start and stop."""
        self._order(action.value, lambda transaction: server_operations.power(transaction, name, "demo", action))

    @rule(name=st.sampled_from(NAMES), zone=st.sampled_from(["", "r1z1", "r1z2"]))
    def migrate(self, name, zone):
        """To another host or pool."""
        self._order(
            "migrate", lambda transaction: server_operations.migrate_server(transaction, name, "demo", [], zone)
        )

    @rule(name=st.sampled_from(NAMES))
    def snapshot(self, name):
        """Keep its disks, or go back to what was kept."""
        server = next((server for server in self.cloud.records(ServerRecord) if server.name == name), None)
        kept = [] if server is None else [s for s in self.cloud.records(SnapshotRecord) if s.server_id == server.id]
        if kept:
            self._order(
                "revert", lambda transaction: snapshot_operations.revert_server(transaction, name, "demo", "kept")
            )
            self._order(
                "forget", lambda transaction: snapshot_operations.delete_snapshot(transaction, name, "demo", "kept")
            )
        else:
            self._order(
                "snapshot", lambda transaction: snapshot_operations.snapshot_server(transaction, name, "demo", "kept")
            )

    @rule(name=st.sampled_from(NAMES))
    def volume(self, name):
        """Made, put into a server, taken out and deleted, one thing after the other."""
        volume = next((volume for volume in self.cloud.records(VolumeRecord) if volume.name == name), None)
        server = next((server for server in self.cloud.records(ServerRecord) if server.name == name), None)
        if volume is None:
            size, near = 1 << 30, "" if server is None else name
            self._order("volume", lambda d: volume_operations.create_volume(d, name, "demo", size, near=near))
        elif volume.server_id:
            self._order("detach", lambda d: volume_operations.detach_volume(d, name, "demo"))
            self._order("volume-delete", lambda d: volume_operations.delete_volume(d, name, "demo"))
        else:
            self._order("attach", lambda d: volume_operations.attach_volume(d, name, "demo", name))
            self._order("volume-delete", lambda d: volume_operations.delete_volume(d, name, "demo"))

    @rule()
    def reconcile(self):
        """With all that it would repair."""

        async def work() -> None:
            await repair.repair(self.cloud.tools, await repair.compare(self.cloud.tools))

        self._calls, self._interruptions = 0, self._between()
        self.cloud.run(work)
        self._interruptions = {}
        self.operator.check()
        Operators.reached["reconcile"] += 1


def run(steps: int, seed_: int) -> Counter[str]:
    """Run histories of at least so many steps together: what was done in them."""
    Operators.reached = Counter()
    while (left := steps - Operators.reached["steps"]) > 0:  # Hypothesis ends some histories early
        _run_histories(left, seed_)
        seed_ += 1
    return Operators.reached


def _run_histories(steps: int, seed_: int) -> None:
    run_state_machine_as_test(
        seed(seed_)(Operators),
        settings=settings(
            max_examples=max(1, steps // STEPS_PER_HISTORY),
            stateful_step_count=STEPS_PER_HISTORY,
            deadline=None,
            database=None,
            phases=[Phase.explicit, Phase.generate],
            report_multiple_bugs=False,
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
        ),
    )


@pytest.mark.timeout(7200 if FULL_SIZE else 900)
def test_what_an_operator_made_is_left_alone() -> None:
    """Over random histories from a fixed seed, in which copies were made and servers were deleted."""
    reached = run(STEPS, 1)
    assert reached["do_clone"] + reached["do_copy"] > 0
    assert reached["delete"] > 0


def test_whoever_believes_the_tags_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The same histories fail as soon as the driver takes tags for true without looking whom they were written for."""
    monkeypatch.setattr(ownership, "_named", lambda record, key="": True)
    with pytest.raises(AssertionError):
        run(1200, 1)

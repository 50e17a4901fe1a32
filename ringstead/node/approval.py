"""From a look at all nodes to an approved ring change, for the command line and the web console.

Invariant: what is stored is the plan that was shown. If nodes or ring have changed since, nothing is.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence, Set
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from proxy.monitoring.health.asking import ask_statistics, states_of
from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import NO_CENSUS, Census
from proxy.monitoring.health.body_loss import removal_warnings
from proxy.monitoring.health.census import USUAL_S_MAX, CensusTaker
from proxy.store.data_format import has_format_4
from proxy.store.replicas.cluster import Cluster
from proxy.store.storage_classes.policy_table import PolicyTable
from proxy.store.store import ObjectStore
from ring.builder.move_preview import MovePreview, preview
from ring.moves import give_orders
from ring.ring import Ring
from ringstead.errors import RingsteadError
from ringstead.node.planning import Change, balancing_change, holders, plan_change
from ringstead.node.protocol import Report, ask_reports
from ringstead.node.record import Disk, Member, Record
from ringstead.node.registry import Registry, put_in_force
from ringstead.rings.change import now_us
from ringstead.rings.move_rules import Conditions, layouts_in_use, may_balance_groups, refusal, same_placement, waits
from ringstead.rings.policy_advice import known_policies, policy_warnings
from ringstead.settings.sizes import size_text
from storage_node.wire.operations import Statistics


@dataclass(frozen=True)
class Survey:
    record: Record
    rings: tuple[Ring, ...]
    devices: dict[int, Statistics | None]
    """By id, for all devices of the rings in force; None where one does not answer."""
    reports: dict[int, Report]
    """By number, for the members that answer."""
    hosts: Collection[int] = ()
    """The numbers of the compute hosts."""
    policies: PolicyTable = field(default_factory=PolicyTable)
    census: Census = NO_CENSUS
    states: dict[int, DeviceState] = field(default_factory=dict)
    """What `devices` means for requests."""
    maintenance: Collection[int] = ()
    """The numbers of the nodes in maintenance."""
    has_format_4: bool = False

    def missing(self, members: Sequence[Member]) -> list[tuple[Member, Disk]]:
        """New disks that do not answer. A move to one would never end."""
        open_disks = {name for report in self.reports.values() for name in report.open_disks}
        return [
            (m, disk)
            for m in members
            for disk in m.disks
            if disk.id not in self.devices and disk.name not in open_disks
        ]

    def drained(self, member: Member, chosen: Sequence[Disk], *, undo: bool) -> tuple[Member, ...]:
        """All members, with these disks to be emptied or filled again. Raises RingsteadError."""
        if down := [each.name for each in chosen if each.id in self.devices and not self.devices[each.id] and not undo]:
            raise RingsteadError(
                f"{down[0]} of {member} does not answer; start it, or use `ringstead node leave --dead`"
            )
        disks = tuple(replace(each, draining=not undo) if each in chosen else each for each in member.disks)
        return self.record.with_member(replace(member, disks=disks)).members

    def classified(
        self, member: Member, chosen: Sequence[Disk], name: str, bodies_only: bool | None
    ) -> tuple[Member, ...]:
        """All members, with another class for these disks. With None they go on holding what they hold."""
        disks = tuple(
            replace(each, device_class=name, bodies_only=each.bodies_only if bodies_only is None else bodies_only)
            if each in chosen
            else each
            for each in member.disks
        )
        return self.record.with_member(replace(member, disks=disks)).members

    def without(self, member: Member, disk: str | None, *, dead: bool) -> tuple[Member, ...]:
        """All members once this one, or one of its disks, has left. Raises RingsteadError if it is still needed."""
        chosen = member.disks_named(disk)
        what, words = (f"{disk} of {member}", f"{member.name} --disk {disk}") if disk else (str(member), member.name)
        if not disk:
            self._check_host(member, dead=dead)
        lost = [each for each in chosen if each.id in self.devices and not self._works(each)]
        if self.holds_data([each for each in chosen if each not in lost]):
            raise RingsteadError(f"{what} still holds data; run `ringstead node drain {words} --wait` first")
        if lost and not dead:
            raise RingsteadError(f"{lost[0].name} of {member} is down or fenced; if it is lost for good, add --dead")
        rest = replace(member, disks=tuple(each for each in member.disks if each not in chosen))
        if disk and not rest.disks:
            raise RingsteadError(f"{disk} is the last disk of {member}; add another, or let the whole node leave")
        return (self.record.with_member(rest) if disk else self.record.without(member.number)).members

    def _check_host(self, member: Member, *, dead: bool) -> None:
        report = self.reports.get(member.number)
        if report is not None and report.host is not None:
            report.host.check_empty(member)
        elif report is None and member.number in self.hosts and not dead:
            raise RingsteadError(f"the host {member} is down; if it is lost for good, fence it and add --dead")

    def _works(self, disk: Disk) -> bool:
        figures = self.devices.get(disk.id)
        return figures is not None and not figures.fenced

    def holds_data(self, disks: Sequence[Disk]) -> bool:
        """Whether any has partitions, or copies that their new places have not confirmed yet."""
        figures = [self.devices.get(disk.id) for disk in disks]
        placed = holders(self.rings).intersection(disk.id for disk in disks)
        return bool(placed) or any(
            each.object_count or each.tombstone_count or each.row_count for each in figures if each
        )

    def disk_state(self, disk: Disk, placed: Set[int]) -> str:
        """Return a disk's state in a word or two, such as `in use`. `placed` are the `holders` of the rings."""
        figures = self.devices.get(disk.id)
        if figures is None:
            return "down" if disk.id in self.devices else "new"
        if figures.fenced:
            return "fenced"
        if disk.draining:
            return "draining" if disk.id in placed or figures.object_count or figures.row_count else "drained"
        if figures.full:
            return "full"
        return "filling" if figures.filling else "in use"

    def host_state(self, member: Member) -> str:
        """Return a host's hypervisor, or `down`; empty for a node that is no host."""
        report = self.reports.get(member.number)
        if report is None:
            return "down" if member.number in self.hosts else ""
        return "" if report.host is None else report.host.hypervisor or "down"

    def plan(self, members: tuple[Member, ...], *, balance_groups: bool = False) -> Change | None:
        """How the ring gets to these members; None if it is there. Raises RingsteadError.

        `balance_groups`: if it is there, plan the move to balanced placement groups where that is due.
        """
        in_ring = {member for member in self.record.members if any(disk.id in self.devices for disk in member.disks)}
        if len(members) < len(self.record.members) and in_ring <= set(members) and self.record.rollout is None:
            return None  # only newcomers go: no ring knows them, and other new nodes need not be ready for this
        for member, disk in self.missing(members):
            raise RingsteadError(f"the new disk {disk.name} of {member} does not answer; start it, or `node leave` it")
        return self.change_to(members, balance_groups=balance_groups)

    def change_to(self, members: tuple[Member, ...], *, balance_groups: bool = False) -> Change | None:
        """`plan`, whether or not the new disks answer yet. Raises RingsteadError for a change that could not finish."""
        layouts = layouts_in_use(self.policies, self.census)
        conditions = Conditions(self.states, layouts, self.census.fragment_bytes, self.has_format_4)
        change = plan_change(members, self.record.replicas, self.rings, waits(self.rings, conditions))
        if change is None and balance_groups and may_balance_groups(self.rings, conditions):
            change = balancing_change(members, self.rings[0])
        if change is not None and (reason := refusal(self.rings, change.end, conditions, self._held_bytes())):
            raise RingsteadError(reason)
        return change

    def moves(self, after: Ring) -> MovePreview:
        """What is copied on the way to a ring. Going back to one that is still in force copies nothing."""
        before = next((ring for ring in self.rings if same_placement(ring, after)), self.rings[0])
        return preview(before, after, self._held_bytes(), self.census.fragment_bytes)

    def _held_bytes(self) -> dict[int, float]:
        return {number: float(each.log_live_bytes + each.blob_bytes) for number, each in self.devices.items() if each}

    def too_small(self, change: Change, moved: MovePreview) -> list[str]:
        """A warning for each disk that has no room for what it receives."""
        old = {device.id for device in change.before.disks}
        return [
            f"{figures.name} has {size_text(figures.free_bytes)} free, less than the data that would move to it"
            for number, figures in self.devices.items()
            if figures and moved.into.get(number, 0.0) > figures.free_bytes
        ] + [
            f"{device.name} is smaller than the data that would move to it"
            for device in change.end.disks
            if device.id not in old and moved.into.get(device.id, 0.0) > device.weight * 1e9
        ]

    def policy_warnings(self, change: Change) -> list[str]:
        """Objects that would be lost, uncounted fragments, and each storage policy that would lack devices or zones."""
        lost = removal_warnings(self.census, change.before, change.end)
        return lost + policy_warnings(self.policies, change.before, change.end, measured=self.census.measured)

    def approved(self, record: Record, members: tuple[Member, ...], change: Change | None) -> Record:
        """The stored record with a plan that was made from this survey. Raises RingsteadError."""
        if record.members != self.record.members or record.epoch > self.rings[0].epoch:
            raise RingsteadError("the cluster has changed since this plan was made; nothing was changed, try again")
        record = replace(record, members=members, rollout=None)
        return record if change is None else change.approved(record)

    def begin(self, record: Record, change: Change, ring_file: Path, bytes_per_s: float | None) -> None:
        """Start moving, once the approved record is stored. Blocks."""
        orders: dict[str, Any] = {"paused": False}
        if bytes_per_s is not None:
            orders["bytes_per_s"] = bytes_per_s
        if change.now is not change.before:
            moves = self.moves(change.now)
            orders |= {"planned_epoch": change.now.epoch, "planned_bytes": moves.size_bytes}
            orders["planned_fragment_bytes"] = moves.fragment_bytes
        give_orders(ring_file, now_us(), lambda before: replace(before, **orders))
        put_in_force(record, ring_file)


async def take_survey(registry: Registry, cluster: Cluster, key_file: Path, *, removing: bool = False) -> Survey:
    """Ask every node and device. `removing`: disks may leave the ring, so no body may be overlooked. Raises StoreError."""
    record = await registry.read()
    reports = await ask_reports(record.members, key_file, of_hosts=True)
    hosts = await registry.read_hosts()
    policies = await known_policies(ObjectStore(cluster))
    devices = await ask_statistics(cluster)
    taker, up = CensusTaker(ObjectStore(cluster)), [number for number, figures in devices.items() if figures]
    census = await (taker.take_for_loss if removing else taker.take)(up, sizes=True, within_s=USUAL_S_MAX)
    return Survey(
        record,
        cluster.rings,
        devices,
        reports,
        frozenset(hosts.ports),
        policies,
        census,
        states_of(cluster, devices),
        hosts.maintenance,
        has_format_4(cluster),
    )

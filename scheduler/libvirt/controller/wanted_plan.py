"""The latest network plan that this controller has read.

Problem: reading all records takes time that grows with the cloud. A change of one security group must not wait for it, and
must not be undone by a slow read that began before the change.

Idea: each read takes a number when it begins. A group that was read alone overrides every whole read that began earlier.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import structlog
import trio

from scheduler.drivers.fabric import PlanSource
from scheduler.drivers.network_plan import KINDS, Change, Group, NetworkPlan, Peer, difference
from scheduler.libvirt.controller.plan_size import PlanSize
from scheduler.libvirt.wire import pack

log = structlog.get_logger("scheduler.networks")


def _hash(value: object) -> int:
    return int.from_bytes(hashlib.blake2b(pack(value), digest_size=8).digest(), "big") >> 1


class WantedPlan:
    """`plan` stays the same object while it stays equal, and so does each of its parts."""

    def __init__(self) -> None:
        self.plan = NetworkPlan()
        self.problems: Mapping[str, tuple[str, ...]] = {}
        self.serial = 0
        self.digest = _hash(self.plan.cluster)
        """The exclusive or of the hashes of its parts, so a change costs only the hashes of what has changed."""
        self.read_at = 0
        """The moment at which the last whole read began; 0 before the first."""
        self._moments = itertools.count(1)
        self._groups: dict[str, tuple[int, Group]] = {}
        self._hashes: dict[tuple[str, str], int] = {}
        """By the kind and the id of each part."""
        self._reading = trio.Lock()
        self._size = PlanSize()
        self._owners: tuple[object, dict[str, set[str]]] = None, {}

    def moment(self) -> int:
        """A number that is higher than all before."""
        return next(self._moments)

    def owners_in(self, group_id: str) -> set[str]:
        """The ids of the servers with a port in a security group. Ports are searched only after a network has changed."""
        if self._owners[0] is not self.plan.networks:
            owners: dict[str, set[str]] = {}
            for port in (port for network in self.plan.networks.values() for port in network.ports if port.owner_id):
                for each in port.group_ids:
                    owners.setdefault(each, set()).add(port.owner_id)
            self._owners = self.plan.networks, owners
        return self._owners[1].get(group_id, set())

    async def read_whole(self, source: PlanSource, hosts: Callable[[], Sequence[Peer]], since: int) -> bool:
        """Read the whole plan again, unless a read has begun after the moment `since`.

        Returns whether this call changed the plan.
        """
        async with self._reading:
            if self.read_at > since:
                return False
            began_at = self.moment()
            built = self._size.fit(await source.whole(hosts()))
            self._groups = {key: each for key, each in self._groups.items() if each[0] > began_at}
            plan = built.plan
            if newer := {key: group for key, (_, group) in self._groups.items() if key in plan.groups}:
                plan = replace(plan, groups={**plan.groups, **newer})
            for key in built.problems.keys() - self.problems.keys():
                log.warning("a record is left out of the network plan", reason=built.problems[key][0])
            self.read_at = began_at
            self.problems = built.problems
            return self._change(difference(self.plan, plan))

    async def read_group(self, source: PlanSource, group_id: str) -> None:
        """Read one security group again and update it in the plan, without waiting for a whole read."""
        began_at = self.moment()
        group = await source.group(group_id)
        if began_at > max(self.read_at, self._groups.get(group_id, (0,))[0]):
            self._groups[group_id] = began_at, group
            if self.plan.groups.get(group_id, group) != group:
                self._change(Change(NetworkPlan(self.plan.cluster, groups={group_id: group})))

    def _change(self, change: Change) -> bool:
        old, new = self.plan, change.changed
        touched = [*change.removed, *((kind, key) for kind in KINDS for key in new.parts(kind))]
        if not touched and new.cluster == old.cluster:
            return False
        if new.cluster != old.cluster:
            self.digest ^= _hash(old.cluster) ^ _hash(new.cluster)
        for kind, key in touched:
            self.digest ^= self._hashes.pop((kind, key), 0)
            if (part := new.parts(kind).get(key)) is not None:
                self._hashes[kind, key] = _hash(part)
                self.digest ^= self._hashes[kind, key]
        self.plan = change.applied_to(old)
        return True

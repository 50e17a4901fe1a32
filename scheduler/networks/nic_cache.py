"""Keeps the NICs that an XCP-ng pool should have, from one comparison to the next.

Problem: in a group that admits its own members, each NIC has flows for every other. Computing them anew every two
seconds costs ports squared.

Idea: a NIC's flows follow from its port, its rules and the members of the groups that these name. A group's members are
compared once in a round. If they are unchanged the old tuple is kept, so each NIC compares them by identity.

Invariant: the result equals `Layout.nic`, and an unchanged NIC is the same object as in the last round.
"""

from __future__ import annotations

import operator
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import trio

from scheduler.drivers.networking import WantedNic
from scheduler.networks.flows import Member
from scheduler.networks.layout import Layout, Port, grouped, peer_of
from scheduler.records.network.networks import Protection, RuleRecord

Members = tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class _Compiled:
    """A filtered NIC, and all that it was computed from."""

    nic: WantedNic
    port: Port
    rules: tuple[RuleRecord, ...]
    groups: tuple[Members, ...]

    def holds_for(self, port: Port, rules: tuple[RuleRecord, ...], groups: tuple[Members, ...]) -> bool:
        return (self.port, self.rules) == (port, rules) and all(map(operator.is_, self.groups, groups))


class NicCache:
    def __init__(self) -> None:
        self._members: Mapping[tuple[str, str], Members] = {}
        """By the ids of network and group."""
        self._compiled: Mapping[str, _Compiled] = {}
        """By the port's id."""

    async def nics(self, layout: Layout, server_ids: Iterable[str]) -> dict[str, list[WantedNic]]:
        """Return the NICs of these servers. Other tasks get a turn after each NIC that is compiled."""
        self._update_members(layout)
        by_network = grouped(layout.all_ports(), lambda port: port.network.id)
        compiled: dict[str, _Compiled] = {}
        found: dict[str, list[WantedNic]] = {}
        for server_id in server_ids:
            found[server_id] = []
            for port in layout.ports[server_id]:
                if layout.protection(port) is Protection.SECURITY_GROUPS:
                    compiled[port.id] = await self._compile(layout, port, by_network[port.network.id])
                    found[server_id].append(compiled[port.id].nic)
                else:
                    found[server_id].append(layout.nic(port))
        self._compiled = compiled
        return found

    def _update_members(self, layout: Layout) -> None:
        members: dict[tuple[str, str], list[Member]] = defaultdict(list)
        for port in layout.all_ports():
            if peer := peer_of(port):
                for group_id in peer.group_ids:
                    members[port.network.id, group_id].append(peer)
        old = self._members
        new = {key: tuple(each) for key, each in members.items()}
        self._members = {key: old[key] if old.get(key) == each else each for key, each in new.items()}

    async def _compile(self, layout: Layout, port: Port, neighbours: Iterable[Port]) -> _Compiled:
        rules = layout.rules_of(port)
        named = sorted({rule.remote_group_id for rule in rules} - {""})
        groups = tuple(self._members.get((port.network.id, group_id), ()) for group_id in named)
        known = self._compiled.get(port.id)
        if known is not None and known.holds_for(port, rules, groups):
            return known
        await trio.lowlevel.checkpoint()
        return _Compiled(layout.nic(port, neighbours), port, rules, groups)

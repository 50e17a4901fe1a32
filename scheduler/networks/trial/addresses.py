"""Tries a plan's subnets and addresses with the checks of the real requests. Pure.

Invariant: a finding holds in whatever order the drafts are carried out. What is not known counts in their favour.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Final

from scheduler.errors import SchedulerError
from scheduler.networks import ports
from scheduler.networks.addresses import Block, first_free, free_count, has_ranges, is_offered, parse_address
from scheduler.networks.operations import routers, subnet_pools, subnets
from scheduler.networks.trial.drafts import Draft, Finding, PortDraft, SubnetDraft, Wiring
from scheduler.networks.trial.present import PLANNED, Present
from scheduler.records.network.networks import NetworkRecord, NetworkState, Protection, SubnetRecord

ANY_ADDRESS: Final = "0.0.0.0"
"""Stands for an IPv4 address that is chosen later."""


def is_ipv4(subnet: SubnetRecord) -> bool:
    """Whether it has IPv4 addresses, or may have."""
    return ":" not in subnet.cidr


class AddressTrial:
    """The networks as the drafts would leave them. A subnet whose addresses are not known has an empty `cidr`.

    `pace` is called before each draft is judged. It may pause the trial, or end it by an exception.
    """

    def __init__(self, present: Present, wiring: Wiring, pace: Callable[[], None]) -> None:
        self._pace = pace
        self._drawn = {key: list(each) for key, each in present.drawn.items()}
        self.present = present
        self.wiring = wiring
        self.findings: list[Finding] = []
        self.subnets = dict(present.subnets)
        self.on_network: dict[str, dict[str, SubnetRecord]] = defaultdict(dict)
        for subnet in self.subnets.values():
            self.on_network[subnet.network_id][subnet.id] = subnet
        self._freed = {*wiring.freed, *(each.key for each in wiring.ports)} - {""}
        self._leaving = self._freed | set(wiring.replaced) - {""}
        self._taken: dict[str, set[str]] = defaultdict(set)
        self._free_counts: dict[str, int] = {}
        self._macs: set[str] = set()
        self.knows_all_subnets = wiring.is_complete and all(each.network for each in wiring.subnets)

    def run(self) -> None:
        for subnet in sorted(self.wiring.subnets, key=_drawing_order):
            self._add_subnet(subnet)
        certain = [each for each in self.wiring.ports if each.is_certain and not each.port]
        # Named addresses come first, and then named subnets: that order needs the least room.
        for take in (self._take_named, self._take_from_subnets, self._take_any):
            self._each(certain, take)

    @contextmanager
    def judging(self, draft: Draft) -> Iterator[None]:
        """Note a refusal as the draft's finding."""
        self._pace()
        try:
            yield
        except SchedulerError as error:
            if draft.is_certain:
                self.findings.append(Finding(draft.label, str(error)))

    def is_leaving(self, ids: Iterable[str]) -> bool:
        """Whether one of these gives up what a draft asks for."""
        return not self._leaving.isdisjoint(ids)

    def network_of(self, draft: PortDraft) -> NetworkRecord | None:
        named = [self.subnets[each.subnet_id] for each in draft.addresses if each.subnet_id in self.subnets]
        return self.network(draft.network or (named[0].network_id if named else ""))

    def network(self, key: str) -> NetworkRecord | None:
        if key.startswith(PLANNED):
            name = key.removeprefix(PLANNED)
            return NetworkRecord(key, name, self.present.project, NetworkState.ACTIVE, "", Protection.NONE)
        return self.present.networks.get(key)

    def is_settled(self, network: NetworkRecord) -> bool:
        """Whether all its subnets are known, with their addresses."""
        return self.knows_all_subnets and all(each.cidr for each in self.on_network[network.id].values())

    def claim(self, network_id: str, address: str) -> bool:
        """Take an address for a draft. False if it is in use."""
        holders = self.present.holders.get(network_id, {}).get(address)
        is_free = address not in self._taken[network_id] and (holders is None or self.is_leaving(holders))
        self._taken[network_id].add(address)
        return is_free

    # -------------------------------------------------------------------------------------------------------- subnets

    def _add_subnet(self, draft: SubnetDraft) -> None:
        name = self.subnets[draft.key].name if draft.key in self.subnets else draft.key.removeprefix(PLANNED)
        subnet = SubnetRecord(draft.key, name, self.present.project, draft.network, "", "", "", "")
        if draft.wanted and draft.is_certain:
            with self.judging(draft):
                subnet = self._with_block(subnet, draft.wanted)
        self.subnets[subnet.id] = subnet
        self.on_network[subnet.network_id][subnet.id] = subnet
        is_served = draft.has_dhcp and subnet.cidr and is_ipv4(subnet) and has_ranges(subnet)
        if is_served and (service_address := first_free(subnet, self._reserved(subnet.network_id))):
            self._taken[subnet.network_id].add(service_address)

    def _with_block(self, subnet: SubnetRecord, wanted: subnets.NewSubnet) -> SubnetRecord:
        """The subnet with its addresses, unless a pool chooses them. Raises SchedulerError."""
        beside = [each for each in self.on_network[subnet.network_id].values() if each.cidr and subnet.network_id]
        staying = [each for each in beside if not self.is_leaving([each.id])]
        if pool := self.present.pools.get(wanted.subnet_pool):
            drawn = [each for each in self._drawn[pool.id] if not self.is_leaving([each.id])]
            block = subnet_pools.choose_block(pool, subnet.project, drawn, staying, wanted.cidr, wanted.prefix_length)
            self._drawn[pool.id].append(replace(subnet, cidr=str(block)))
        if not wanted.cidr:
            return subnet
        block = subnets.usable_block(wanted.cidr)
        subnets.check_beside(block, staying)
        self._drop_predecessors(block, beside)
        return replace(subnet, cidr=str(block), **subnets.checked_values(block, wanted))

    def _drop_predecessors(self, block: Block, beside: Iterable[SubnetRecord]) -> None:
        """Forget the subnets that make way for this block, with the addresses of their services."""
        for old in beside:
            if block.overlaps(ip_network(old.cidr)):
                del self.on_network[old.network_id][old.id]
                self._freed.add(old.id)

    def _reserved(self, network_id: str) -> set[str]:
        gateways = {each.gateway for each in self.on_network[network_id].values()}
        return {self.present.metadata_address, *self.present.node_addresses.get(network_id, ()), *gateways} - {""}

    # ------------------------------------------------------------------------------------------------------ addresses

    def _each(self, drafts: Iterable[PortDraft], take: Callable[[PortDraft, NetworkRecord], None]) -> None:
        for draft in drafts:
            if network := self.network_of(draft):
                with self.judging(draft):
                    take(draft, network)

    def _take_named(self, draft: PortDraft, network: NetworkRecord) -> None:
        if draft.mac:
            holders = self.present.mac_holders.get(draft.mac)
            is_taken = draft.mac in self._macs or (holders is not None and not self.is_leaving(holders))
            self._macs.add(draft.mac)
            ports.check_mac_free(draft.mac, is_taken=is_taken)
        for wanted in draft.addresses:
            if wanted.address:
                self._take_address(network, str(parse_address(wanted.address)))

    def _take_address(self, network: NetworkRecord, address: str) -> None:
        known = [each for each in self.on_network[network.id].values() if each.cidr]
        if not self.is_settled(network) and not any(ip_address(address) in ip_network(each.cidr) for each in known):
            return
        subnet = ports.subnet_of_fixed(network, known, address, self.present.metadata_address)
        ports.check_not_of_node(address, self.present.node_addresses.get(network.id, ()))
        if not self.claim(network.id, address):
            raise ports.address_in_use(subnet, address)

    def _take_from_subnets(self, draft: PortDraft, network: NetworkRecord) -> None:
        for wanted in draft.addresses:
            subnet = self.subnets.get(wanted.subnet_id)
            if subnet is None or not subnet.network_id:
                continue
            if subnet.network_id != network.id:
                raise ports.no_such_subnet(network, subnet.name)
            if not wanted.address and subnet.cidr and is_ipv4(subnet):
                self._take_free(network, [subnet])

    def _take_any(self, draft: PortDraft, network: NetworkRecord) -> None:
        if draft.addresses or not self.is_settled(network):
            return
        if candidates := [each for each in self.on_network[network.id].values() if is_ipv4(each)]:
            self._take_free(network, candidates)
        elif draft.role == "floating":
            raise routers.no_ipv4_subnet(network)

    def _take_free(self, network: NetworkRecord, candidates: list[SubnetRecord]) -> None:
        for subnet in candidates:
            if subnet.id not in self._free_counts:
                self._free_counts[subnet.id] = self._count_free(subnet)
            if self._free_counts[subnet.id] > 0:
                self._free_counts[subnet.id] -= 1
                return
        raise ports.no_free_address(network, candidates)

    def _count_free(self, subnet: SubnetRecord) -> int:
        holders = self.present.holders.get(subnet.network_id, {})
        held = {address for address, ids in holders.items() if self._freed.isdisjoint(ids)}
        taken = held | self._taken[subnet.network_id] | self._reserved(subnet.network_id)
        return free_count(subnet, [each for each in taken if "." in each and is_offered(subnet, ip_address(each))])


def _drawing_order(draft: SubnetDraft) -> tuple[bool, int]:
    """Return the sort key for drawing subnets from pools.

    Named blocks first, and then the largest: that order needs the least room in a pool.
    """
    if draft.wanted is None or draft.wanted.cidr:
        return False, 0
    return True, draft.wanted.prefix_length

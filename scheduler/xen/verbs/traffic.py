"""Keeps the flows in each host's switch equal to those that the NICs on the host carry.

Problem: XCP-ng's plugin tells one host at a time, and the host forgets: at a reboot, a restart of its toolstack, a move.

Idea: a NIC's flows are stored in its VIF's `other_config`, so they travel with the VM and are known when it starts. Each
flow has a cookie that is the cluster's prefix and a hash of the flow. So `dump-flows` shows what is missing and what is
stale, with no record of what was sent. A switch is compared when something about it changed, and every VERIFY_S besides.

A flow without a MAC becomes one entry for each switch port that exists at that moment (`build_rules_strings` in
`sdncontroller.py`). These flows are sent again whenever the ports change.

Invariants: flows with other cookies are never touched. During a change nothing passes that neither the old nor the new flows
allow, and NICs without a filter are not cut off (`_turn`).
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final

import trio

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import HypervisorError, NextHost, Refused
from scheduler.drivers.networking import Flow
from scheduler.networks.flows import LOCK_PRIORITY_MIN, NETWORK_PRIORITIES, network_flows
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import NETWORK_TAG, has_host_address, mapping, refs, text, uuid_of
from scheduler.xen.pool.tags import Record

PLUGIN: Final = "sdncontroller.py"
OWNER: Final = "ringstead-card-of"
"""In a VIF's `other_config`: the server that it was made for. A clone's VIFs name another server, and do not count."""
FLOWS: Final = "ringstead-flows"
ADDRESS: Final = "ringstead-address"
NOT_ENFORCED: Final = "FLOWS_NOT_ENFORCED"
"""Our own error code: the plugin's are bare numbers."""
VERIFY_S: Final = 30.0
PROBE_KEPT_S: Final = 300.0
CALL_S_MAX: Final = 20.0
_ANY_RULE: Final = {"direction": "to", "protocol": "ip", "ipRange": "192.0.2.0", "mac": "02:00:00:00:00:00"}
"""The plugin wants a whole rule even where only the cookie counts."""
_DUMPED: Final = re.compile(r"cookie=(0x[0-9a-f]{16}),.*?\bpriority=(\d+)\b.* actions=(\S+)")


def cookie_prefix(cluster: str) -> str:
    """How the cookies of a cluster's flows begin."""
    return "0xe" + hashlib.sha256(cluster.encode()).hexdigest()[:4]


def encode_flows(flows: tuple[Flow, ...]) -> str:
    rows = [(f.priority, f.allow, f.direction, f.mac, f.cidr, f.protocol, f.port) for f in flows]
    return json.dumps(rows, separators=(",", ":"))


def decode_flows(written: str) -> tuple[Flow, ...]:
    """The reverse of `encode_flows`. Raises Refused."""
    try:
        return tuple(Flow(*row) for row in json.loads(written))
    except (ValueError, TypeError):
        raise Refused(f"the value of {FLOWS} on a NIC is damaged") from None


@dataclass
class Switch:
    """What a switch should hold: (bridge, encoded flows) of each NIC and network. A change of `ports` renews it."""

    cards: set[tuple[str, str]] = field(default_factory=set)
    ports: set[tuple[str, ...]] = field(default_factory=set)


def switches(cache: PoolCache, cluster: str) -> dict[tuple[str, str], Switch]:
    """The switches by host reference and bridge. A VM on its way to a host counts there already."""
    found: dict[tuple[str, str], Switch] = {}
    for network in _filtered_networks(cache):
        bridge = text(network, "bridge")
        for host, (filtered, others) in _nics_by_host(cache, network, cluster).items():
            if not filtered:
                continue
            switch = found.setdefault((host, _parent_bridge(cache, host, network)), Switch())
            switch.cards.update((bridge, config[FLOWS]) for config in filtered)
            switch.ports.update(_ports(cache, host, network))
            if not has_host_address(cache, network):  # a wrong drop there would cut the host off
                addresses = [config[ADDRESS] for config in filtered if _is_address(config.get(ADDRESS, ""))]
                switch.cards.add((bridge, encode_flows(network_flows(addresses, others))))
    return found


def _filtered_networks(cache: PoolCache) -> list[Record]:
    """The networks on which a NIC carries flows."""
    used = _filtered_refs(cache)
    return [network for ref in sorted(used) if (network := cache.record("network", ref)) is not None]


def _filtered_refs(cache: PoolCache) -> set[str]:
    return set(cache.keys("VIF", _network_if_filtered, "").values()) - {""}


def _network_if_filtered(vif: Record, _cluster: str) -> str:
    return text(vif, "network") if FLOWS in mapping(vif, "other_config") else ""


def _nics_by_host(
    cache: PoolCache, network: Record, cluster: str
) -> dict[str, tuple[list[Mapping[str, str]], set[str]]]:
    """Each host's NICs: the `other_config` of our filtered NICs on a network, and the MACs of all other NICs on it."""
    found: dict[str, tuple[list[Mapping[str, str]], set[str]]] = {}
    for ref in refs(network, "VIFs"):
        vif = cache.record("VIF", ref)
        config, vm = mapping(vif, "other_config"), cache.record("VM", text(vif, "VM"))
        if vm is None or tags.is_snapshot(vm):
            continue
        for host in {text(vm, "resident_on"), text(vm, "scheduled_to_be_resident_on")} & cache.table("host").keys():
            filtered, others = found.setdefault(host, ([], set()))
            if FLOWS in config and config.get(OWNER) == tags.server_of(vm, cluster):
                filtered.append(config)
            else:
                others.add(text(vif, "MAC").lower())
    return found


def _is_address(written: str) -> bool:
    """Return whether the text is an IPv4 address. NICs of earlier versions have none until their next update."""
    try:
        IPv4Address(written)
    except ValueError:
        return False
    return True


def _parent_bridge(cache: PoolCache, host: str, network: Record) -> str:
    """Return the bridge that has a network's flows on a host.

    The flows of a VLAN are in the bridge of its interface, and `dump-flows` does not look that up.
    """
    own = [pif for pif in cache.table("PIF").values() if text(pif, "host") == host]
    devices = {text(pif, "device") for pif in own if cache.record("network", text(pif, "network")) is network}
    for pif in own:
        if text(pif, "device") in devices and str(pif.get("VLAN")) == "-1":
            return text(cache.record("network", text(pif, "network")), "bridge")
    return text(network, "bridge")


def is_bonded(cache: PoolCache, host: str, network: str, device: str) -> bool:
    """Whether a host's interface of that name, or on the network of that uuid, is a bond.

    The plugin finds no uplink on a bond (`update_args_from_ovs`), so an open port would be open on this host only.
    """
    own = [pif for pif in cache.table("PIF").values() if text(pif, "host") == host]
    devices = {text(pif, "device") for pif in own if uuid_of(cache, "network", text(pif, "network")) == network}
    return any(refs(pif, "bond_master_of") for pif in own if text(pif, "device") in (devices or {device}))


def _ports(cache: PoolCache, host: str, network: Record) -> Iterator[tuple[str, ...]]:
    """Yield whatever changes when a network's switch ports on a host are made anew.

    A port's entry starts with its bridge.
    """
    yield _life(cache.record("host", host))
    for ref in refs(network, "VIFs"):
        vif = cache.record("VIF", ref) or {}
        vm = cache.record("VM", text(vif, "VM")) or {}
        if vif.get("currently_attached") is True and text(vm, "resident_on") == host:
            yield (
                text(network, "bridge"),
                ref,
                str(vm.get("domid")),
                text(vif, "locking_mode"),
                *refs(vif, "ipv4_allowed"),
            )


def _names_the_cookie(error: HypervisorError) -> bool:
    """Return whether the plugin has refused a rule for its cookie. It says so only in words."""
    return "not a valid cookie" in str(error)


def _life(host: Record | None) -> tuple[str, ...]:
    """Return when the host and its toolstack were started (xapi, `dbsync_slave.ml`)."""
    config = mapping(host, "other_config")
    return config.get("boot_time", ""), config.get("agent_start_time", "")


def _turn(priority: int, allow: bool, *, add: bool) -> tuple[int, int]:
    """Return the sort key that says when a flow is added or removed during a change. The lowest is first."""
    if priority >= LOCK_PRIORITY_MIN and not add:
        # Earlier versions' flows outrank all new ones. Removed from the bottom up, each packet meets one whole set.
        return 6, priority
    if priority == NETWORK_PRIORITIES[0] and add:
        return 3, 0  # the network's last drop, after its exceptions
    if priority in NETWORK_PRIORITIES and allow and not add:
        return 5, 0  # the exceptions, after the drop
    if add:
        return (2 if allow else 0), 0
    return (1 if allow else 4), 0


class Traffic:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._prefix = cookie_prefix(context.cluster)
        self._locks: defaultdict[tuple[str, str], trio.Lock] = defaultdict(trio.Lock)
        self._verified: dict[tuple[str, str], tuple[Switch, float]] = {}
        self._flows: dict[tuple[str, str], tuple[Switch, dict[str, tuple[str, Flow]]]] = {}
        self._probed: dict[tuple[str, ...], tuple[str, float]] = {}
        self._problems: dict[tuple[str, str], str] = {}
        self._swept_pifs: set[str] = set()

    def problem(self, host: str) -> str:
        """Why a host's flows could not be applied at the last attempt; empty if they could."""
        return next((problem for key, problem in self._problems.items() if key[0] == host), "")

    async def lacks(self, ref: str, host: Record) -> str:
        """Why a host cannot enforce flows; empty if it can."""
        if mapping(host, "software_version").get("network_backend", "openvswitch") != "openvswitch":
            return "it does not use Open vSwitch"
        key = (ref, *_life(host))
        reason, until = self._probed.get(key, ("", None))
        if until is None or trio.current_time() > until:
            if not self._context.follower.is_live(ref, host):
                return "it does not answer"
            try:
                reason = await self.probe(ref)
            except HypervisorError as error:
                return str(error)
            self._probed[key] = reason, trio.current_time() + PROBE_KEPT_S
        return reason

    async def probe(self, host: str) -> str:
        """Return "" if the host's plugin knows cookies, or else what the host needs.

        The plugin has no version call. Every version refuses this rule; one that knows cookies names the cookie.
        """
        try:
            await self._call(host, "del-rule", {**_ANY_RULE, "bridge": "xenbr0", "protocol": "tcp", "cookie": "probe"})
        except HypervisorError as error:
            if _names_the_cookie(error):
                return ""
            if error.code != "XENAPI_MISSING_PLUGIN" and not error.code.isdecimal():
                raise
        return "that needs XCP-ng with xcp-ng-xapi-plugins 1.16.0 or later"

    async def enforce_for(self, vm_ref: str) -> None:
        """Bring the switches of a VM's host up to date, if it is on a network with flows. NextHost."""
        cache = self._context.follower.cache
        vifs = (cache.record("VIF", ref) for ref in refs(cache.record("VM", vm_ref), "VIFs"))
        if _filtered_refs(cache) & {text(vif, "network") for vif in vifs}:
            await self.enforce(text((await self._context.now()).record("VM", vm_ref), "resident_on"))

    async def enforce(self, only_host: str | None = None) -> None:
        """Bring the switches of all live hosts up to date, side by side; or of one, whatever is known of it. NextHost."""
        context = self._context
        self._sweep(context.follower.cache)
        if not self._verified and not _filtered_refs(context.follower.cache):
            return
        cache = await context.now()
        wanted = switches(cache, context.cluster)
        self._sweep(cache)
        hosts = {ref for ref, host in cache.table("host").items() if context.follower.is_live(ref, host)}
        keys = [key for key in {*wanted, *self._verified} if key[0] in (hosts if only_host is None else {only_host})]
        self._problems = {key: problem for key, problem in self._problems.items() if key in wanted}
        async with trio.open_nursery() as nursery:
            for key in keys:
                known, until = self._verified.get(key, (None, 0.0))
                if (
                    only_host
                    or known != wanted.get(key, Switch())
                    or trio.current_time() > until
                    or key in self._problems
                ):
                    nursery.start_soon(self._try, key, cache.table("host")[key[0]], key in wanted)
        for key in keys:
            if key in self._problems and key in wanted:
                raise NextHost(self._problems[key], NOT_ENFORCED)

    def _sweep(self, cache: PoolCache) -> None:
        """Have each switch of a filtered network or of one of our VLANs compared once.

        Its NICs may have left while no controller ran, and a drop that stayed would cut off the network's next servers.
        """
        vlans = [each for each in cache.table("network").values() if NETWORK_TAG in mapping(each, "other_config")]
        for network in (*_filtered_networks(cache), *vlans):
            for pif in set(refs(network, "PIFs")) - self._swept_pifs:
                self._swept_pifs.add(pif)
                host = text(cache.record("PIF", pif), "host")
                self._verified.setdefault((host, _parent_bridge(cache, host, network)), (Switch(), 0.0))

    async def _try(self, key: tuple[str, str], host: Record, filters: bool) -> None:
        async with self._locks[key]:
            try:
                reason = await self.lacks(key[0], host)
                if reason and not filters:  # it probably never had flows, so there is no hurry and nothing to report
                    self._verified[key] = Switch(), trio.current_time() + PROBE_KEPT_S
                    return
                if reason:
                    raise Refused(reason)
                await self._converge(*key)
                self._problems.pop(key, None)
            except HypervisorError as error:
                self._problems[key] = f"host {text(host, 'name_label')} does not enforce security groups: {error}"

    async def _converge(self, host: str, parent: str) -> None:
        key = (host, parent)
        present = await self._dump(host, parent)
        # Read after the dump: a flow that another controller has just added must not look stale.
        switch = switches(await self._context.now(), self._context.cluster).get(key, Switch())
        wanted = await self._wanted_flows(key, switch)
        same_ports = key in self._verified and self._verified[key][0].ports == switch.ports
        missing = {c: each for c, each in wanted.items() if c not in present or not (each[1].mac or same_ports)}
        steps = [(_turn(flow.priority, flow.allow, add=True), cookie) for cookie, (_, flow) in missing.items()]
        steps += [(_turn(*present[cookie], add=False), cookie) for cookie in present if cookie not in wanted]
        self._verified[key] = Switch(), 0.0  # if this is interrupted, nothing is known
        for _, cookie in sorted(steps):
            if cookie in missing:
                bridge, flow = missing[cookie]
                await self._call(host, "add-rule", {**rule_arguments(flow), "bridge": bridge, "cookie": cookie})
            else:
                await self._call(host, "del-rule", {**_ANY_RULE, "bridge": parent, "cookie": cookie})
        self._verified[key] = switch, trio.current_time() + VERIFY_S
        if not wanted:
            del self._verified[key]
            del self._flows[key]

    async def _wanted_flows(self, key: tuple[str, str], switch: Switch) -> Mapping[str, tuple[str, Flow]]:
        """Return a switch's flows by cookie, each with its bridge. They are kept until the switch changes."""
        known, wanted = self._flows.get(key, (None, {}))
        if known == switch:
            return wanted
        # The plugin refuses a VLAN's bridge that has no port yet. A flow with a MAC does not need that bridge.
        with_ports = {port[0] for port in switch.ports}
        ports = hashlib.sha256(repr(sorted(switch.ports)).encode()).hexdigest()
        wanted = {}
        for bridge, flows in sorted(switch.cards):
            await trio.lowlevel.checkpoint()
            for flow in decode_flows(flows):
                if flow.mac or bridge in with_ports:
                    wanted[self._cookie(bridge, flow, ports)] = key[1] if flow.mac else bridge, flow
        self._flows[key] = switch, wanted
        return wanted

    def _cookie(self, bridge: str, flow: Flow, ports: str) -> str:
        """Return the cookie of a flow.

        `add-rule` first deletes the flows with its cookie. So a drop for new ports gets a new one, and leaves no gap.
        """
        named = f"{bridge} {encode_flows((flow,))}{'' if flow.mac or flow.allow else ports}"
        return self._prefix + hashlib.sha256(named.encode()).hexdigest()[:11]

    async def _dump(self, host: str, bridge: str) -> dict[str, tuple[int, bool]]:
        """Return our cookies in a switch, each with its flows' priority and whether they allow."""
        answer = await self._call(host, "dump-flows", {"bridge": bridge})
        try:
            found = _DUMPED.findall(json.loads(answer)["stdout"])
        except (ValueError, KeyError, TypeError):
            raise Refused(f"{PLUGIN} answers dump-flows with {short(answer)!r}") from None
        return {
            cookie: (int(priority), action != "drop")
            for cookie, priority, action in found
            if cookie.startswith(self._prefix)
        }

    async def _call(self, host: str, function: str, arguments: Mapping[str, str]) -> str:
        call = self._context.call
        return str(await call("host.call_plugin", host, PLUGIN, function, dict(arguments), timeout_s=CALL_S_MAX))


def rule_arguments(flow: Flow) -> dict[str, str]:
    arguments = {
        "priority": str(flow.priority),
        "allow": "true" if flow.allow else "false",
        "direction": flow.direction,
        "protocol": flow.protocol,
        "ipRange": flow.cidr,
        "mac": flow.mac,
        "port": str(flow.port or ""),
    }
    return {name: value for name, value in arguments.items() if value}

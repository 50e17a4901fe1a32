"""What a host's switch does with an IPv4 packet.

Problem: a flow that the plug-in accepts can still be wrong. The plug-in's flows and xapi's address locks share one table
for all VLANs of an interface, and only the match with the highest priority counts.

Idea: put both into one table as Open vSwitch does, and look the packet up. The locks are those of `create_vswitch_rules` in
xenopsd's `setup-vif-rules`. `tests/scheduler/networks/test_isolation.py` compares the verdicts with the real programs'.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.traffic import Switches, parent_bridge, switch_ports


@dataclass(frozen=True, slots=True)
class Packet:
    """`protocol` is tcp, udp or icmp."""

    source_mac: str
    source: str
    target_mac: str
    target: str
    protocol: str = "icmp"
    source_port: int = 0
    target_port: int = 0


def passes(pool: Switches, host: Row, network: Row, vif_ref: str, packet: Packet) -> bool:
    """Whether a host forwards a packet from a VIF that is plugged into a network there; without a VIF, from the uplink.

    Raises ValueError where flows of one priority disagree: Open vSwitch may then choose either.
    """
    place = {vif: match for match, vif in switch_ports(pool, host, network)}[vif_ref]
    bridge = parent_bridge(pool, host, network)
    table = [
        (int(flow.priority), flow.match, flow.allow) for flow in pool.flows.get(host.ref, []) if flow.bridge == bridge
    ]
    if vif_ref:
        table += _lock(pool.database.get("VIF", vif_ref))
    hits = [(0, True), *((priority, allow) for priority, match, allow in table if _matches(match, place, packet))]
    highest, verdict = max(hits)
    if (highest, not verdict) in hits:
        raise ValueError(f"flows of priority {highest} disagree on {packet}")
    return verdict


def _lock(vif: Row) -> Iterator[tuple[int, str, bool]]:
    """Yield the priority, match and verdict of the flows for IPv4 on a VIF's own port."""
    if vif["locking_mode"] == "locked":
        mac = vif["MAC"].lower()
        yield 8000, f"udp,dl_src={mac},tp_dst=67", True
        yield from ((6000, f"ip,dl_src={mac},nw_src={address}", True) for address in vif["ipv4_allowed"])
        yield 4000, "ip", False


def _matches(match: str, place: str, packet: Packet) -> bool:
    facts = {"ip", packet.protocol, *place.split(",")}
    facts |= {f"dl_src={packet.source_mac.lower()}", f"dl_dst={packet.target_mac.lower()}"}
    facts |= {f"tp_src={packet.source_port}", f"tp_dst={packet.target_port}"}
    addresses = {"nw_src": packet.source, "nw_dst": packet.target}
    others = (term.partition("=") for term in match.split(",") if term not in facts)
    return all(
        name in addresses and IPv4Address(addresses[name]) in IPv4Network(block, strict=False)
        for name, _, block in others
    )

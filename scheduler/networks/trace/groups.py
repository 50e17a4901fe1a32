"""Which rule of a port's security groups allows a connection."""

from __future__ import annotations

from typing import Final

from scheduler.drivers.network_plan import ANY, Network, Port, Rule, group_members
from scheduler.networks.trace.values import Ended, Packet, Scene, Step, is_in

_NUMBERS: Final = {("tcp", 4): 6, ("tcp", 6): 6, ("udp", 4): 17, ("udp", 6): 17, ("icmp", 4): 1, ("icmp", 6): 58}
_ECHO_REQUEST: Final = {4: 8, 6: 128}


def judge(scene: Scene, network: Network, port: Port, direction: str, packet: Packet) -> list[Step]:
    """Return the step that names the rule which allows the packet; none for a port that is not filtered.

    Raises Ended if no rule allows it.
    """
    if not port.filtered:
        return []
    subject = f"{direction} rules"
    remote = packet.source if direction == "ingress" else packet.destination
    for group in (scene.plan.groups[each] for each in port.group_ids if each in scene.plan.groups):
        for rule in group.rules:
            if rule.direction == direction and _covers(rule, packet) and _admits(scene, network, rule, remote):
                return [Step(subject, f"rule {rule.id[:8]} of group {scene.names.get(group.id, group.id)} allows it")]
    wanted = f"{packet.service} {'from' if direction == 'ingress' else 'to'} {remote}"
    owner = scene.names.get(port.owner_id, port.owner_id)
    if not (names := [scene.names.get(each, each) for each in port.group_ids]):
        raise Ended(subject, f"{owner} is in no security group, so nothing allows {wanted}")
    raise Ended(subject, f"no rule in the groups of {owner} ({', '.join(names)}) allows {wanted}")


def _covers(rule: Rule, packet: Packet) -> bool:
    if rule.ip_version != packet.version or rule.protocol not in (ANY, _NUMBERS[packet.protocol, packet.version]):
        return False
    if packet.protocol == "icmp":
        return rule.icmp_type in (ANY, _ECHO_REQUEST[packet.version]) and rule.icmp_code in (ANY, 0)
    return not rule.port_max or rule.port_min <= packet.port <= rule.port_max


def _admits(scene: Scene, network: Network, rule: Rule, remote: str) -> bool:
    if not rule.remote_group_id:
        return not rule.remote_cidr or is_in(remote, rule.remote_cidr)
    members = group_members([network] if rule.same_network else scene.plan.networks.values())
    return any(is_in(remote, each) for _, each in members.get(rule.remote_group_id, ()))

"""Follows a connection's first packet from port to port, and then its answer back.

Invariant: nothing is said about a thing that `Scene.names` lacks. The trace ends before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from scheduler.drivers.network_plan import Balancer, Network, Port, Router
from scheduler.networks.trace import groups, routing
from scheduler.networks.trace.routing import Hop
from scheduler.networks.trace.values import Ended, Outcome, Packet, Scene, Step, Trace, is_in

HOPS_MAX: Final = 16
BALANCERS_MAX: Final = 2
"""In a row. Each multiplies the work by its number of members."""
MEMBERS_MAX: Final = 20
"""Those of one load balancer that are tried."""


def trace(scene: Scene, macs: Sequence[str], packet: Packet) -> Trace:
    """Trace a packet from the server that has the ports with these MACs, in their order. The ports must be in the plan."""
    ports = {port.mac: (network, port) for network in scene.plan.networks.values() for port in network.ports}
    return _Walk(scene, ports, 0).run(macs, packet)


class _Walk:
    def __init__(self, scene: Scene, ports: dict[str, tuple[Network, Port]], depth: int) -> None:
        self.scene = scene
        self.plan = scene.plan
        self.ports = ports
        self.depth = depth
        self.steps: list[Step] = []
        self.untranslated: dict[tuple[str, str, str], tuple[str, str]] = {}
        """By router, and by source and destination of an answer: what the router turns them back into."""

    def run(self, macs: Sequence[str], packet: Packet) -> Trace:
        try:
            self._follow(macs, packet)
        except Ended as end:
            self.steps.append(end.step)
        return Trace(tuple(self.steps))

    def _follow(self, macs: Sequence[str], packet: Packet) -> None:
        network, sender = self.ports[macs[0]]
        subject = self._subject(sender)
        if sender.owner_id in self.scene.stopped:
            raise Ended(subject, "it is not running")
        if any(packet.destination in self.ports[mac][1].addresses for mac in macs):
            raise Ended(subject, f"{packet.destination} is its own address", Outcome.PASSES)
        self._ask_service(macs, packet)
        if (hop := self._route(macs, packet.destination)) is None:
            raise Ended(subject, f"it has no route to {packet.destination}: {self._why_no_route(macs, packet)}")
        (network, sender), packet = self.ports[hop.mac], replace(packet, source=hop.own)
        self._require_up(sender)
        self._say(subject, f"sends from {hop.own} on network {self._name(network.id)}{_via(hop, packet)}")
        self.steps += groups.judge(self.scene, network, sender, "egress", packet)
        (network, receiver), arrived = self._carry(hop, packet, is_answer=False)
        is_router = receiver.owner_id in self.plan.routers
        self.steps += groups.judge(self.scene, network, receiver, "ingress", arrived)
        if balancer := self.plan.balancers.get(receiver.owner_id):
            self._balance(balancer, self._subject(receiver), arrived)
        self._answer(receiver, sender, replace(arrived, source=arrived.destination, destination=arrived.source), packet)
        what = "answers" if is_router else f"gets {arrived.service} from {arrived.source}, and its answer gets back"
        self._say(self._subject(receiver), what)

    def _answer(self, receiver: Port, sender: Port, answer: Packet, question: Packet) -> None:
        """Follow the answer back to the sender. Security groups let answers pass, so only routes can stop them."""
        before, subject = len(self.steps), self._subject(receiver)
        macs = [mac for mac, (_, port) in self.ports.items() if port.owner_id == receiver.owner_id]
        hop = self._route(sorted(macs, key=lambda mac: self.scene.order.get(mac, 0)), answer.destination)
        if hop is None:
            raise Ended(subject, f"it has no route back to {answer.destination}")
        if (way_out := self.ports[hop.mac][1]) != receiver and way_out.anti_spoofing:
            raise Ended(subject, f"it would answer through its port at {hop.own}, where anti-spoofing stops that")
        if router := self.plan.routers.get(receiver.owner_id):
            answer = self._translated_back(router, answer) or answer
        try:
            (_, reached), answer = self._carry(hop, answer, is_answer=True)
        except Ended as end:
            raise Ended(end.step.subject, f"for the answer: {end.step.text}", end.step.outcome) from None
        finally:
            del self.steps[before:]
        if reached != sender or answer.source != question.destination:
            raise Ended(subject, f"its answer takes another way, to {self._subject(reached)} and from {answer.source}")

    def _route(self, macs: Sequence[str], destination: str) -> Hop | None:
        owner_id = self.ports[macs[0]][1].owner_id
        if leased := self.plan.routers.get(owner_id) or self.plan.balancers.get(owner_id):
            return routing.next_hop(self.plan.networks, leased.interfaces, reversed(leased.routes), destination)
        return routing.next_hop(
            self.plan.networks, *routing.guest_routing(self.ports[mac] for mac in macs), destination
        )

    def _why_no_route(self, macs: Sequence[str], packet: Packet) -> str:
        anywhere = "0.0.0.0/0" if packet.version == 4 else "::/0"
        if any(is_in(each, anywhere) for mac in macs for each in self.ports[mac][1].addresses):
            return f"its IPv{packet.version} subnet has no gateway"
        return f"it has no IPv{packet.version} address"

    def _ask_service(self, macs: Sequence[str], packet: Packet) -> None:
        """Raise Ended if the packet is for the DNS or metadata service of one of these ports."""
        for network, port in map(self.ports.__getitem__, macs):
            for subnet in (each for each in network.subnets if each.service_address and port.up):
                is_metadata = packet.destination == self.plan.cluster.metadata_address and packet.version == 4
                is_own = any(is_in(each, subnet.cidr) for each in port.addresses)
                if is_own and (is_metadata or packet.destination == subnet.service_address):
                    subject, name = f"network {self._name(network.id)}", "metadata" if is_metadata else "DNS"
                    offered = {"tcp port 80"} if is_metadata else {"tcp port 53", "udp port 53"}
                    if packet.service in {*offered, "ping"}:
                        raise Ended(subject, f"its {name} service answers, whatever the groups allow", Outcome.PASSES)
                    raise Ended(subject, f"{packet.destination} is its {name} service, which has no {packet.service}")

    def _carry(self, hop: Hop, packet: Packet, *, is_answer: bool) -> tuple[tuple[Network, Port], Packet]:
        """Carry a packet through all routers. Return the port at which it ends, and the packet as it arrives there."""
        for _ in range(HOPS_MAX):
            network, sender = self.ports[hop.mac]
            if not is_answer:
                self._require_open(network, sender, packet)
            port = self._neighbour(network, hop, packet)
            subject = self._subject(port)
            if (router := self.plan.routers.get(port.owner_id)) is None:
                if hop.address != packet.destination:
                    self.steps += () if is_answer else groups.judge(self.scene, network, port, "ingress", packet)
                    raise Ended(subject, "it is the next hop, and its guest decides the rest", Outcome.UNKNOWN)
                return (network, port), packet
            packet, next_hop = self._forward(router, subject, port.mac, packet, is_answer=is_answer)
            if next_hop is None:
                return (network, port), packet
            hop = next_hop
        raise Ended(subject, f"the routes to {packet.destination} form a loop")

    def _require_open(self, network: Network, sender: Port, packet: Packet) -> None:
        """Raise Ended if a router or load balancer sends to a closed port of a node."""
        nodes = self.plan.cluster.node_filter
        is_guarded = sender.owner_id in self.plan.routers or sender.owner_id in self.plan.balancers
        if nodes and is_guarded and nodes.blocks(network.id, packet.destination, packet.protocol, packet.port):
            command = f"ringstead network node-ports --allow {packet.port}/{packet.protocol}"
            text = f"{packet.service} of the cluster's nodes is closed; an administrator can run `{command}`"
            raise Ended(self._subject(sender), text)

    def _neighbour(self, network: Network, hop: Hop, packet: Packet) -> Port:
        """The running port that has the hop's address."""
        subject, address, routers = f"network {self._name(network.id)}", hop.address, self.plan.routers
        if problems := self.scene.status.problems.get(network.id):
            self._say(subject, f"a host has a problem with it: {problems[0]}", Outcome.UNKNOWN)
        owners = [
            port
            for port in network.ports
            if address in port.addresses
            or (port.owner_id in routers and address in routing.addresses_of(routers[port.owner_id], port.mac))
        ]
        port = next(iter(owners), None)
        sharing = [each for each in network.ports if any(is_in(address, pair.cidr) for pair in each.pairs)]
        if sharing and not (port and port.owner_id):
            raise Ended(subject, f"{address} is an allowed address pair, so guests decide who has it", Outcome.UNKNOWN)
        is_shared = network.id not in self.scene.own_networks
        if (port is None and (network.device or is_shared)) or (port and port.id not in self.scene.names):
            raise Ended(subject, f"it leaves for {address}, which this trace cannot see", Outcome.UNKNOWN)
        if port is None and address != packet.destination:
            raise Ended(subject, f"no router has the address {address}; `ringstead router add-subnet` connects one")
        if port is None:
            raise Ended(subject, f"no port has the address {address}")
        self._require_up(self.ports[hop.mac][1])
        self._require_running(port)
        self._require_up(port)
        return port

    def _require_up(self, port: Port) -> None:
        if not port.up:
            raise Ended(self._subject(port), "it is switched off (admin_state_up), or its port or network is")

    def _require_running(self, port: Port) -> None:
        subject, owner_id, status = self._subject(port), port.owner_id, self.scene.status
        if not owner_id:
            raise Ended(subject, "it is not attached to a server")
        if owner_id in self.scene.stopped:
            raise Ended(subject, "it is not running")
        if owner_id in self.scene.elsewhere:
            raise Ended(subject, "it is not on a libvirt host, so this trace cannot see it", Outcome.UNKNOWN)
        if (owner_id in self.plan.routers or owner_id in self.plan.balancers) and owner_id not in status.active:
            raise Ended(subject, ": ".join(("no host runs it", *status.problems.get(owner_id, ())[:1])))

    def _forward(
        self, router: Router, subject: str, mac: str, packet: Packet, *, is_answer: bool
    ) -> tuple[Packet, Hop | None]:
        """The packet as it leaves the router, and its hop; no hop if it is for the router itself."""
        routing.check_source(router, subject, mac, packet)
        known = self._translated_back(router, packet) if is_answer else None
        sent = known or (packet if is_answer else routing.with_fixed_destination(router, packet))
        if sent.destination in routing.addresses_of(router):
            if sent.protocol != "icmp":
                raise Ended(subject, f"it does not forward {packet.service} of {packet.destination} to any server")
            return sent, None
        hop = routing.next_hop(self.plan.networks, router.interfaces, reversed(router.routes), sent.destination)
        if hop is None or is_in(sent.destination, "169.254.0.0/16"):
            lacks = "" if router.outside else "; it has no external gateway"
            raise Ended(subject, f"it has no route to {sent.destination}{lacks}")
        outside = router.outside.mac if router.outside else ""
        if mac == hop.mac == outside:
            raise Ended(subject, "it does not forward from outside to outside")
        is_hairpin = mac != outside and sent.destination != packet.destination
        if not is_answer and (is_hairpin or hop.mac == outside):
            sent = routing.with_outside_source(router, sent, always=is_hairpin)
        elif known is None and hop.mac == outside and router.snat and sent.version == 4:
            raise Ended(subject, "it has not seen the connection, so it does not let the answer out")
        if not is_answer:
            self.untranslated[router.id, sent.destination, sent.source] = packet.destination, packet.source
        self._say(subject, _forwarding(packet, sent, hop, self._name(self.ports[hop.mac][0].id)))
        return sent, hop

    def _translated_back(self, router: Router, answer: Packet) -> Packet | None:
        ends = self.untranslated.get((router.id, answer.source, answer.destination))
        return None if ends is None else replace(answer, source=ends[0], destination=ends[1])

    def _balance(self, balancer: Balancer, subject: str, packet: Packet) -> None:
        """Follow a packet to a load balancer's members, and add a step for each that cannot be used.

        Raises Ended unless one can.
        """
        if packet.protocol == "icmp":
            return
        is_udp = packet.protocol == "udp"
        listener = next((k for k in balancer.listeners if (k.port, k.protocol == "UDP") == (packet.port, is_udp)), None)
        if listener is None:
            raise Ended(subject, f"it has no listener for {packet.service}")
        if listener.allowed_cidrs and not any(is_in(packet.source, each) for each in listener.allowed_cidrs):
            raise Ended(subject, f"{packet.source} is not among the listener's allowed CIDRs")
        if self.depth + 1 >= BALANCERS_MAX:
            raise Ended(subject, "it is behind another load balancer, where this trace ends", Outcome.UNKNOWN)
        members = [m for pool in balancer.pools if pool.id == listener.pool_id for m in pool.members if m.weight]
        states = self.scene.status.balancers.get(balancer.id)
        outcomes = []
        for member in members[:MEMBERS_MAX]:
            onward = replace(packet, destination=member.address, port=member.port)
            last = _Walk(self.scene, self.ports, self.depth + 1).run([balancer.interface.mac], onward).steps[-1]
            if last.outcome is not Outcome.BLOCKED and states and states.members.get(member.id) is False:
                last = Step("health check", "it fails", Outcome.BLOCKED)
            outcomes.append(last.outcome)
            if last.outcome is not Outcome.PASSES:
                self._say(f"member {member.address}", f"{last.subject}: {last.text}", last.outcome)
        if Outcome.PASSES not in outcomes:
            if Outcome.UNKNOWN in outcomes or len(members) > MEMBERS_MAX:
                raise Ended(subject, "this trace cannot see whether a member gets it", Outcome.UNKNOWN)
            raise Ended(subject, "no member can get it" if members else "the listener has no members")
        self._say(subject, f"{outcomes.count(Outcome.PASSES)} of {len(outcomes)} members can get it")

    def _say(self, subject: str, text: str, outcome: Outcome = Outcome.PASSES) -> None:
        self.steps.append(Step(subject, text, outcome))

    def _name(self, key: str) -> str:
        return self.scene.names.get(key, key[:8])

    def _subject(self, port: Port) -> str:
        if not port.owner_id:
            return f"port {self._name(port.id)}"
        kinds = (("router", self.plan.routers), ("load balancer", self.plan.balancers))
        return f"{next((noun for noun, ids in kinds if port.owner_id in ids), 'server')} {self._name(port.owner_id)}"


def _via(hop: Hop, packet: Packet) -> str:
    return "" if hop.address == packet.destination else f" via {hop.address}"


def _forwarding(arrived: Packet, sent: Packet, hop: Hop, network: str) -> str:
    """Say in words how a router forwards a packet, and what it translates."""
    changes = []
    if sent.destination != arrived.destination:
        changes.append(f"to {sent.destination}")
    if sent.port != arrived.port:
        changes.append(f"port {sent.port}")
    if sent.source != arrived.source:
        changes.append(f"from {sent.source}")
    return " ".join(["forwards it", *changes, f"on network {network}{_via(hop, sent)}"])

"""`CheckVerbs` over the agents."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.capabilities import Unsupported
from scheduler.drivers.checks import CONNECTION, Finding, Status
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, NextHost, NextSr, TryAgain, Unreachable
from scheduler.drivers.network_plan import version_of
from scheduler.libvirt.calls.checks import Inspect, Inspection, TryPorts
from scheduler.libvirt.calls.host import Describe
from scheduler.libvirt.calls.networks import CheckTunnels, TunnelFaults
from scheduler.libvirt.controller import findings, system_findings
from scheduler.libvirt.controller.carriers import VXLAN_BYTES, peer_of
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.networking import NO_VLANS
from scheduler.libvirt.model import Report
from scheduler.libvirt.wire import NO_ANSWER, UNIX, Agent

HOST_S_MAX: Final = 45.0
_REMEDIES: Final[tuple[tuple[type[Exception], str], ...]] = (
    (Unreachable, "Start libvirtd on that host, and read its log if it runs."),
    (NextHost, "Correct that on the host, or disable the host."),
    (NextSr, "Free space on that storage or make it reachable, or choose another one with --sr."),
    (TryAgain, "Run the check again."),
)


async def _check_tunnels(hosts: Sequence[tuple[Agent, Report, Inspection]]) -> list[Finding]:
    """Check the tunnels between the hosts that carry overlays, at the largest size that all of them claim to carry."""
    carriers = [
        (agent, peer, seen.network.underlay_mtu - VXLAN_BYTES[version_of(peer.address)])
        for agent, report, seen in hosts
        if (peer := peer_of(report)) and seen.network and seen.network.underlay_mtu
    ]
    if len(carriers) < 2:
        return []
    mtu, found = min(each for _, _, each in carriers), []
    faults: dict[str, TunnelFaults] = {}

    async def ask(agent: Agent, uuid: str) -> None:
        try:
            faults[uuid] = await agent.call(CheckTunnels(mtu))
        except HypervisorError as error:
            remedy = "Correct that on the host, and run the check again."
            found.append(Finding("networks", f"tunnels to {agent.name}", Status.FAILURE, str(error), remedy))

    async with trio.open_nursery() as nursery:
        for agent, peer, _ in carriers:
            nursery.start_soon(ask, agent, peer.id)
    return [*found, *findings.of_tunnels({peer.id: agent.name for agent, peer, _ in carriers}, faults, mtu)]


async def _check_ports(hosts: Sequence[tuple[Agent, Report, Inspection]]) -> list[Finding]:
    """Whether the hosts reach each other's agents and disk services, as migrations and disks on the ring need."""
    services = {
        agent.name: {each for each in (agent.address, report.ring_address) if each and not each.startswith(UNIX)}
        for agent, report, _ in hosts
    }
    closed: dict[str, tuple[str, ...]] = {}

    async def ask(agent: Agent, source: str) -> None:
        others = tuple(address for name, each in services.items() if name != agent.name for address in each)
        with suppress(HypervisorError):  # release 0.3 lacks this call
            closed[source] = await agent.call(TryPorts(others))

    async with trio.open_nursery() as nursery:
        for agent, report, _ in hosts:
            nursery.start_soon(ask, agent, report.host.address)
    return [
        system_findings.of_closed_ports(
            agent.name, seen.firewall, {key: sorted(own & {*closed[key]}) for key in closed}
        )
        for agent, report, seen in hosts
        if (own := services[agent.name]) and closed.keys() - {report.host.address}
    ]


class Checks:
    """The `CheckVerbs` of the pool. `connect` makes a driver for a cluster id."""

    blank_template = ""
    moves_need_tools = False

    def __init__(self, hosts: Hosts, connect: Callable[[str], Hypervisor]) -> None:
        self._hosts = hosts
        self._connect = connect

    def scratch(self) -> Hypervisor:
        return self._connect(f"{self._hosts.owner}-check")

    def remedy(self, error: Exception) -> str:
        if isinstance(error, HypervisorError) and error.code == NO_ANSWER:
            return "Start Ringstead on that host, and let the controller through its firewall."
        return next((remedy for kind, remedy in _REMEDIES if isinstance(error, kind)), "")

    def without_secrets(self, text: str) -> str:
        """See `CheckVerbs.without_secrets`. Agents put none into their errors."""
        return text

    async def inspect(self) -> Sequence[Finding]:
        agents = [Agent(member.name, member.address, self._hosts.access) for member in self._hosts.members()]
        if not agents:
            remedy = "Add one with `ringstead node join --compute`."
            return [Finding(CONNECTION, "hosts", Status.FAILURE, "the cluster has no host", remedy)]
        answers: dict[str, tuple[Report, Inspection] | HypervisorError] = {}

        async def ask(agent: Agent) -> None:
            answers[agent.name] = Unreachable(f"no answer within {HOST_S_MAX:g} s")
            try:
                with trio.move_on_after(HOST_S_MAX):
                    answers[agent.name] = await agent.call(Describe()), await agent.call(Inspect())
            except HypervisorError as error:
                answers[agent.name] = error

        async with trio.open_nursery() as nursery:
            for agent in agents:
                nursery.start_soon(ask, agent)
        found, reports = [], []
        for name, answer in sorted(answers.items()):
            if isinstance(answer, HypervisorError):
                remedy = self.remedy(answer) or "Correct that on the host; its agent's log says more."
                found.append(Finding(CONNECTION, name, Status.FAILURE, str(answer), remedy))
            else:
                found += [Finding(CONNECTION, name, Status.OK, "agent and libvirt answer"), *findings.of_host(*answer)]
                reports.append(answer[0])
        found += findings.of_pool(reports) if reports else ()
        hosts = [(a, *answer) for a in agents if isinstance(answer := answers[a.name], tuple)]
        found += system_findings.of_host_uuids({agent.name: seen.libvirt_uuid for agent, _, seen in hosts})
        found += await trio.to_thread.run_sync(findings.of_secure_boot, reports)
        found += [*await _check_ports(hosts), *await _check_tunnels(hosts)]
        return sorted(found, key=lambda each: (CONNECTION, *findings.AREAS).index(each.area))

    async def create_private_network(self, network_id: str, name: str) -> None:
        raise Unsupported("libvirt hosts have only the operator's bridges, and a check joins none of them")

    async def unused_vlan(self, avoided: Collection[int]) -> tuple[str, int]:
        raise Unsupported(NO_VLANS.partition(";")[0])

"""`CheckVerbs` over the agents."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

import trio

from scheduler.drivers.capabilities import Unsupported
from scheduler.drivers.checks import CONNECTION, Finding, Status
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, NextHost, NextSr, TryAgain, Unreachable
from scheduler.libvirt import findings
from scheduler.libvirt.calls.checks import Inspect, Inspection
from scheduler.libvirt.calls.host import Describe
from scheduler.libvirt.hosts import Hosts
from scheduler.libvirt.model import Report
from scheduler.libvirt.verbs.networking import NO_VLANS
from scheduler.libvirt.wire import NO_ANSWER, Agent

HOST_S_MAX: Final = 45.0
_REMEDIES: Final[tuple[tuple[type[Exception], str], ...]] = (
    (Unreachable, "Start libvirtd on that host, and read its log if it runs."),
    (NextHost, "Correct that on the host, or disable the host."),
    (NextSr, "Free space on that storage or make it reachable, or choose another one with --sr."),
    (TryAgain, "Run the check again."),
)


class Checks:
    """The `CheckVerbs` of the pool. `connect` makes a driver for a cluster id."""

    blank_template = ""
    moves_need_tools = False

    def __init__(self, hosts: Hosts, connect: Callable[[str], Hypervisor]) -> None:
        self._hosts = hosts
        self._connect = connect

    def scratch(self) -> Hypervisor:
        """See `CheckVerbs.scratch`."""
        return self._connect(f"{self._hosts.owner}-check")

    def remedy(self, error: Exception) -> str:
        """See `CheckVerbs.remedy`."""
        if isinstance(error, HypervisorError) and error.code == NO_ANSWER:
            return "Start Ringstead on that host, and let the controller through its firewall."
        return next((remedy for kind, remedy in _REMEDIES if isinstance(error, kind)), "")

    def without_secrets(self, text: str) -> str:
        """See `CheckVerbs.without_secrets`. Agents put none into their errors."""
        return text

    async def inspect(self) -> Sequence[Finding]:
        """See `CheckVerbs.inspect`."""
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
        return sorted(found, key=lambda each: (CONNECTION, *findings.AREAS).index(each.area))

    async def create_private_network(self, network_id: str, name: str) -> None:
        """See `CheckVerbs.create_private_network`."""
        raise Unsupported("libvirt hosts have only the operator's bridges, and a check joins none of them")

    async def unused_vlan(self, avoided: Collection[int]) -> tuple[str, int]:
        """See `CheckVerbs.unused_vlan`."""
        raise Unsupported(NO_VLANS.partition(";")[0])

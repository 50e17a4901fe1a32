"""The members of pools, and their health monitors.

Problem: a member that leaves its pool may still be serving requests.

Idea: a deletion first disables the member. Once its host has confirmed that, open requests get `DRAIN_S` to end. Then the
member is removed. Only a member whose replacement takes its address and port in the same pool is removed at once.

Rejected: counting the open requests. HAProxy's old worker serves them, and hosts report only the new one.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio

from scheduler.answers import octavia
from scheduler.drivers import network_plan
from scheduler.errors import ErrorKind
from scheduler.networks.addresses import parse_address
from scheduler.networks.balancers import wanted
from scheduler.networks.operations.balancer_parts import with_settings
from scheduler.records.network.balancers import (
    MemberPoolRecord,
    MemberRecord,
    MonitorRecord,
)
from scheduler.requests import balancers as requests
from scheduler.stacks.hot.schema import Property, Values
from scheduler.stacks.resource_type import Outcome, Preview, Resource, Step
from scheduler.stacks.types.lookups import differences, ignoring
from scheduler.stacks.types.network.balancers import PORT, OctaviaType, balancer_key, check_parts, choice, protocol_of
from scheduler.stacks.types.network.base import (
    ENABLED,
    OWNER,
    TAGS,
    api_attributes,
    at_property,
    updatable,
)
from scheduler.stacks.types.network.ports import SUBNET

DRAIN_S: Final = 10.0
_POOL: Final = Property("string", "Its pool.", required=True, refers_to="octavia.pool")


class PoolMember(OctaviaType):
    """An address and port in a pool. When it is deleted, it gets no new connections, and open ones have 10 s to end."""

    name = "OS::Octavia::PoolMember"
    is_link = True
    properties = {
        "pool": _POOL,
        "address": Property("string", "Its IP address.", required=True),
        "protocol_port": PORT,
        "subnet": SUBNET,
        "weight": updatable("integer", "Its share of the connections.", default=1, minimum=0, maximum=256),
        "monitor_address": updatable("string", "Where it is checked; by default at its address.", default=""),
        "monitor_port": updatable("integer", "0 is its own port.", default=0, minimum=0, maximum=65535),
        "admin_state_up": ENABLED,
        "tags": TAGS,
    }
    attributes = api_attributes("address operating_status")
    record = MemberRecord
    table = octavia.MEMBER
    view = staticmethod(octavia.member)
    compared = ("weight",)

    def check(self, settings: Values) -> None:
        """Check that the member's address and monitor address are IP addresses. Raises BadProperty."""
        for key in ("address", "monitor_address"):
            if settings.get(key):
                with at_property(key):
                    parse_address(settings[key])

    async def make(self, step: Step, settings: Values) -> None:
        """Add the member to its pool."""
        member_settings = wanted.MemberSettings(**self.values(settings))
        subnet = settings["subnet"] or ""
        new = wanted.NewMember(settings["address"], settings["protocol_port"], "", subnet, member_settings)
        key = await balancer_key(step, settings["pool"])
        await step.ask(requests.AddMembers(*key, (new,), settings["pool"], ids=(step.id,)))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the member's changed settings, such as its weight."""
        new = wanted.MemberSettings(**self.values(changes))
        key = await balancer_key(step, step.id)
        await step.ask(requests.UpdateMember(*key, step.id, settings=new))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the member and its differences, and report a failed health check as a fault. None if it is gone."""
        found = await super().observe(resource, last)
        if found is None or found.attributes["operating_status"] != "ERROR":
            return found
        problem = found.attributes["ringstead:problem"] or "down"
        return replace(found, fault=f"it fails its health check: {problem}")

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement has the same address and port in the same pool."""
        other = successor["pool"], str(parse_address(successor["address"])), successor["protocol_port"]
        return (found["pool_id"], found["address"], found["protocol_port"]) == other

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Remove the member from its pool at once, without waiting for open requests."""
        key = await balancer_key(step, step.id)
        await step.ask(requests.RemoveMember(*key, step.id))

    async def delete(self, step: Step) -> None:
        """Disable the member, give open requests `DRAIN_S` to end, and remove it from its pool."""
        with ignoring(ErrorKind.NOT_FOUND):
            key = await balancer_key(step, step.id)
            off = wanted.MemberSettings(enabled=False)
            await step.ask(requests.UpdateMember(*key, step.id, settings=off, confirmed=True))
            await trio.sleep(DRAIN_S)
            await step.ask(requests.RemoveMember(*key, step.id))


class HealthMonitor(OctaviaType):
    """Checks a pool's members. Those that fail get no connections."""

    name = "OS::Octavia::HealthMonitor"
    is_link = True
    properties = {
        "pool": _POOL,
        "type": choice("The kind of check.", network_plan.CheckKind),
        "delay": updatable("integer", "The seconds between checks.", required=True),
        "timeout": updatable("integer", "The seconds that a check may take.", required=True),
        "max_retries": updatable("integer", "The good checks after which a member is up.", required=True),
        "max_retries_down": updatable("integer", "The bad checks after which it is down.", default=3),
        "http_method": updatable("string", "The method of an HTTP check.", default="GET"),
        "url_path": updatable("string", "The path of an HTTP check.", default="/"),
        "expected_codes": updatable("string", "Good statuses, such as 200,204 or 200-299.", default="200"),
        "admin_state_up": ENABLED,
        "tenant_id": OWNER,
    }
    attributes = api_attributes("pools")
    record = MonitorRecord
    table = octavia.MONITOR
    view = staticmethod(octavia.monitor)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check by the service's rules that the monitor's settings fit each other and its pool's protocol."""
        usual = "UDP" if settings["type"] == "UDP-CONNECT" else "TCP"
        protocol = await protocol_of(preview, "octavia.pool", settings["pool"]) or usual
        draft = MonitorRecord(id="monitor", balancer_id="", pool_id="pool", kind=settings["type"])
        draft = with_settings(draft, wanted.MonitorSettings(**self.values(settings)))
        check_parts(draft, MemberPoolRecord(id="pool", balancer_id="", protocol=protocol))

    async def make(self, step: Step, settings: Values) -> None:
        """Add the monitor to its pool."""
        new = wanted.NewMonitor(settings["type"], wanted.MonitorSettings(**self.values(settings)))
        key = await balancer_key(step, settings["pool"])
        await step.ask(requests.AddMonitor(*key, settings["pool"], new, id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the monitor's changed settings, unless it is gone."""
        if found := await self.read(step):
            new = wanted.MonitorSettings(**self.values(changes))
            key = await balancer_key(step, step.id)
            await step.ask(requests.UpdateMonitor(*key, found["pool_id"], new))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the monitor's timing and HTTP settings differ from the wanted ones."""
        return differences(settings, {key: found[key] for key in self.table if found.get(key) is not None})

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement is for the same pool, which can have only one monitor."""
        return bool(found["pool_id"] == successor["pool"])

    async def delete(self, step: Step) -> None:
        if found := await self.read(step):
            with ignoring(ErrorKind.NOT_FOUND):
                key = await balancer_key(step, step.id)
                await step.ask(requests.RemoveMonitor(*key, found["pool_id"]))


TYPES: Final = (PoolMember(), HealthMonitor())

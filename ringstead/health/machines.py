"""What this machine and the other nodes report, asked at once. A cluster without a record of nodes is this machine alone."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.drives.report import DriveReport, local_report
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.health.controllers import Controller
from ringstead.health.drives import NodeDrives
from ringstead.health.repair import RepairProgress
from ringstead.node.controllers.choice import ControllerEntry, Controllers
from ringstead.node.controllers.stored import StoredControllers
from ringstead.node.hosts import HostPorts
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.keys.standing import unlisted_file
from ringstead.node.protocol import Report, ask_reports
from ringstead.node.record import Member, Record
from ringstead.node.registry import Registry
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.processes.controller_news import JUDGE_S_MAX, cloud_news
from ringstead.processes.liveness import PROBE_TIMEOUT_S, SUPERVISOR, SilentService, silent_services
from ringstead.processes.ring_disks import News, local_news
from ringstead.settings.config import DaemonsConfig, ProxyConfig, ServiceConfig

ASK_S_MAX: Final = 5.0
DOUBTFUL_S_MAX: Final = 2.0
"""The timeout for a node none of whose disks is connected. It is probably off, and every view would wait for it."""
_READINGS_LATE: Final = "their readings could not be loaded in time"


@dataclass
class Machines:
    """The answers. `silent`, `services`, `daemons` and `cloud` are this machine's, and `reports` those of the others."""

    settings: ServiceConfig
    is_node: bool
    silent: list[SilentService] = field(default_factory=list)
    services: list[dict[str, Any]] = field(default_factory=list)
    daemons: dict[str, Any] = field(default_factory=dict)
    cloud: Mapping[str, Any] = field(default_factory=dict)
    address: Mapping[str, Any] = field(default_factory=dict)
    """See `Report.address`."""
    netboot: Mapping[str, Any] = field(default_factory=dict)
    """See `Report.netboot`."""
    own_drives: DriveReport | None = None
    ring_news: list[News] = field(default_factory=list)
    record: Record | None = None
    hosts: HostPorts = field(default_factory=HostPorts)
    assigned: Controllers = field(default_factory=Controllers)
    reports: dict[int, Report] = field(default_factory=dict)
    keys: Knowledge | None = None
    """What this node knows of nodes and keys; None if it has no list."""
    is_refused: bool = False
    """Whether the other nodes do not accept this one."""

    @property
    def members(self) -> Sequence[Member]:
        """All nodes; none while the record can't be read."""
        return self.record.members if self.record else ()

    @property
    def others(self) -> list[tuple[Member, Report | None]]:
        """The other nodes, with their reports if they answered."""
        return [(one, self.reports.get(one.number)) for one in self.members if one.place.address != self.settings.node]

    @property
    def controllers(self) -> list[Controller]:
        """The controllers of the machines that answer."""
        here = self.settings.node
        told = [(one.name, one.place.address, said.cloud) for one, said in self.others if said and said.controller]
        if self.cloud or any(service["name"] == "controller" for service in self.services):
            name = next((one.name for one in self.members if one.place.address == here), "this machine")
            told.append((name, here, self.cloud))
        return [_controller(*each) for each in sorted(told, key=lambda each: each[0])]

    @property
    def drives(self) -> list[NodeDrives]:
        """The drives of all machines, in the order of the record."""
        here = self.settings.node
        nodes = []
        for member in self.members:
            name, address = member.name, member.place.address
            if address == here:
                nodes.append(NodeDrives(name, here, self.own_drives, _READINGS_LATE))
            elif report := self.reports.get(member.number):
                nodes.append(NodeDrives.of_message(name, address, report.drives))
            else:
                nodes.append(NodeDrives(name, address, None, "it does not answer"))
        if all(node.address != here for node in nodes):
            nodes.append(NodeDrives("this machine", here, self.own_drives, _READINGS_LATE))
        return nodes

    @property
    def absent_controllers(self) -> list[str]:
        """The nodes that do not answer and have a controller. One of an earlier release may have."""
        entries, old = self.assigned.entries, ControllerEntry(runs=True)
        return [one.name for one, said in self.others if not said and entries.get(one.number, old).runs]

    @property
    def judgement(self) -> Mapping[str, Any]:
        """The `cloud_news` of the active controller."""
        told = (self.cloud, *(report.cloud or {} for report in self.reports.values()))
        return max(told, key=lambda news: (bool(news.get("active")), "answer" in news))

    @property
    def jobs(self) -> list[dict[str, Any]] | None:
        """The active controller's periodic jobs; None if it does not report them."""
        return self.judgement.get("jobs")

    @property
    def repair(self) -> RepairProgress | None:
        """The repair and the moves on all nodes; None while there are none."""
        nodes = [[self.daemons.get(name, {}).get("statistics", {}) for name in ("replicator", "rebuilder")]]
        nodes += [[report.replicator, report.rebuilder] if report else [{}] for _, report in self.others]
        return RepairProgress.of(nodes)

    def ask_process(self, name: str, operation: str) -> dict[str, Any]:
        """What a process of this machine says; nothing if it does not answer. Blocks."""
        if all(service.name != name for service in self.silent):
            with suppress(ClusterDown):
                return ask(control_path(self.settings.socket_dir, name), operation, ASK_S_MAX)
        return {}


async def ask_machines(settings: ServiceConfig, store: ObjectStore, without: Sequence[str] = ()) -> Machines:
    """See `cloud_news` for `without`."""
    data = settings.ring_file.parent
    found = Machines(settings, DataDirectory(data).member_file.exists())

    def ask_processes() -> list[News]:
        found.services = found.ask_process(SUPERVISOR, "status").get("services", [])
        found.address = found.ask_process("agent", "address") if found.is_node else {}
        found.netboot = found.ask_process("agent", "netboot") if found.is_node else {}
        if found.is_node:
            with suppress(RingsteadError):  # the agent's log says what is wrong with the files
                found.keys = KeyFiles(settings.cluster_key_file).find()
            found.is_refused = unlisted_file(settings.cluster_key_file).exists()
        found.daemons = found.ask_process("daemons", "status").get("daemons", {})
        if all(service.name != "controller" for service in found.silent):
            found.cloud = cloud_news(settings.socket_dir, without)
        return local_news(settings.socket_dir, data, ask_controller=bool(found.cloud.get("active")))

    async def ask_here() -> None:
        found.silent = await silent_services(settings.socket_dir)
        found.ring_news.extend(await trio.to_thread.run_sync(ask_processes, abandon_on_cancel=True))

    async def read_drives() -> None:
        devices_dir = settings.devices_dir if isinstance(settings, (ProxyConfig, DaemonsConfig)) else None
        with trio.move_on_after(ASK_S_MAX):
            found.own_drives = await trio.to_thread.run_sync(local_report, devices_dir, abandon_on_cancel=True)

    async def ask_node(member: Member) -> None:
        disks = [one.reachable for one in store.cluster.replicas.values() if one.device.node == member.place.address]
        within_s = DOUBTFUL_S_MAX if disks and not any(disks) else PROBE_TIMEOUT_S + JUDGE_S_MAX
        found.reports.update(await ask_reports([member], settings.cluster_key_file, within_s, cloud_without=without))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_here)
        nursery.start_soon(read_drives)
        if found.is_node:
            with suppress(StoreError), trio.move_on_after(ASK_S_MAX):
                registry = Registry(store)
                found.record, found.hosts = await registry.read(), await registry.read_hosts()
                found.assigned = await StoredControllers(store).read_degraded()
        for member, _ in found.others:
            nursery.start_soon(ask_node, member)
    found.ring_news += [report.ring_disks for report in found.reports.values()]
    return found


def _controller(node: str, address: str, news: Mapping[str, Any] | None) -> Controller:
    if news is None:
        return Controller(node, address, active=None)
    if not news:
        return Controller(node, address, answers=False)
    return Controller(node, address, True, news["active"], news["failover"], news["problem"])

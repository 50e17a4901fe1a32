"""Samples every live host, and keeps the histories of hosts, servers, volumes, load balancers and databases.

Problem: a host can take minutes to fail a request, and scrapes and pages must not wait for it.

Idea: only this background task talks to hosts, each in a task of its own. Readers get what is in memory.

Invariants:
- A server is counted on the one host where its pool says it runs, also while a migration has it on two.
- A sample belongs to the project that has the resource at that time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import structlog
import trio
from sqlalchemy import Connection, select

from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.hypervisor import HostFacts, HypervisorError, VmFacts
from scheduler.drivers.metrics import (
    BALANCER_FIELDS,
    DATABASE_FIELDS,
    LOAD_FIELDS,
    VOLUME_FIELDS,
    BalancerLoad,
    DatabaseLoad,
    Load,
    MetricVerbs,
    Sample,
    metric_verbs,
)
from scheduler.lifecycle.metrics.databases import DatabaseReports
from scheduler.lifecycle.metrics.histories import INTERVAL_S, Histories
from scheduler.lifecycle.metrics.points import Subject
from scheduler.lifecycle.metrics.recorder import Recorder
from scheduler.networks.operations.fabric import fabric_status
from scheduler.records import store
from scheduler.records.network.balancers import BalancerRecord
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.tasks.periodic import PeriodicJobs
from scheduler.tasks.tools import Tools

log = structlog.get_logger("scheduler.metrics")

SAMPLE_S_MAX: Final = 12.0
"""Less than the interval, so a host never has two requests open."""


class Subjects(NamedTuple):
    """What has a record, by id."""

    servers: Mapping[str, Subject]
    volumes: Mapping[str, Subject]
    balancers: Mapping[str, Subject]


def _read_subjects(connection: Connection) -> Subjects:
    tables = (store.TABLES[kind] for kind in (ServerRecord, VolumeRecord, BalancerRecord))
    queries = (select(table.c.id, table.c.project, table.c.created_s) for table in tables)
    return Subjects(*({row.id: Subject(*row) for row in connection.execute(query)} for query in queries))


class Reading(NamedTuple):
    """The counters of a load balancer's listeners on one host, at one time."""

    host: str
    time_s: float
    listeners: Mapping[str, Mapping[str, int]]


def load_between(before: Reading, after: Reading) -> BalancerLoad:
    """Return a load balancer's load between two readings, of which `after` is the later.

    A difference is taken only on one host, and while no counter went back. So a restart leaves a gap, never a spike.
    Hosts of earlier releases count no requests.
    """
    same = before.listeners.keys() & after.listeners.keys() if before.host == after.host else ()
    pairs = [(before.listeners[key], after.listeners[key]) for key in same]

    def rate(name: str) -> float | None:
        gains = [new[name] - old[name] for old, new in pairs if name in old and name in new]
        return sum(gains) / (after.time_s - before.time_s) if gains and min(gains) >= 0 else None

    connections = sum(each.get("active_connections", 0) for each in after.listeners.values())
    return BalancerLoad(rate("requests"), rate("total_connections"), connections, rate("bytes_in"), rate("bytes_out"))


class Monitor:
    """The monitor of one controller. Several controllers each measure for themselves."""

    def __init__(self, tools: Tools) -> None:
        self._pools = tools.pools
        self._database = tools.database
        self.hosts = Histories(b"h", Load, LOAD_FIELDS, tools.now_s)
        self.servers = Histories(b"s", Load, LOAD_FIELDS, tools.now_s)
        self.volumes = Histories(b"v", Load, VOLUME_FIELDS, tools.now_s)
        self.balancers = Histories(b"b", BalancerLoad, BALANCER_FIELDS, tools.now_s)
        self.databases = Histories(b"d", DatabaseLoad, DATABASE_FIELDS, tools.now_s)
        self.database_reports = DatabaseReports(self.databases)
        self._kinds: list[Histories[Any]] = [self.hosts, self.servers, self.volumes, self.balancers, self.databases]
        self.recorder = Recorder(tools, self._kinds)
        self.problems: dict[str, str] = {}
        """By host id: why its last sample failed."""
        self._subjects = Subjects({}, {}, {})
        self._readings: dict[Subject, Reading] = {}

    async def run(self, jobs: PeriodicJobs) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.recorder.run)
            await jobs.repeat("load-samples", self._run_once, INTERVAL_S)

    async def _run_once(self) -> float:
        next_s = trio.current_time() + INTERVAL_S
        asked = await self.sample_all()
        # The first round comes before any pool has answered.
        return max(0.0, next_s - trio.current_time()) if asked else INTERVAL_S / 5

    async def sample_all(self) -> int:
        """One round. Each answer counts as soon as it arrives. Returns how many hosts were asked."""
        asked = set()
        if self._pools.links:
            self._subjects = await self._database.read_cached(_read_subjects)
        self._take_balancers(fabric_status(self._pools))
        self.database_reports.repeat()
        async with trio.open_nursery() as nursery:
            for link in self._pools.links.values():
                verbs = metric_verbs(link.hypervisor)
                if verbs is None or link.inventory is None or link.problem:
                    continue
                servers: defaultdict[str, dict[str, VmFacts]] = defaultdict(dict)
                for vm in link.inventory.vms:
                    if vm.server_id and not vm.snapshot_id:
                        servers[vm.host][vm.uuid] = vm
                for host in link.inventory.hosts:
                    if host.live:
                        asked.add(host.uuid)
                        nursery.start_soon(self._sample, verbs, host, servers[host.uuid])
        self.problems = {key: text for key, text in self.problems.items() if key in asked}
        for kind in self._kinds:
            kind.expire()
        return len(asked)

    async def _sample(self, verbs: MetricVerbs, host: HostFacts, servers: Mapping[str, VmFacts]) -> None:
        try:
            with trio.fail_after(SAMPLE_S_MAX):
                sample = await verbs.sample(host.uuid)
        except trio.TooSlowError:
            self._failed(host, f"no answer within {SAMPLE_S_MAX:.0f} s")
        except HypervisorError as error:
            self._failed(host, str(error))
        except Exception as error:  # a defect that one host's answer brings out must not stop the controller
            log.exception("measuring a host failed unforeseen", host=host.name)
            self._failed(host, f"unexpected {type(error).__name__}; see the controller's log")
        else:
            self.problems.pop(host.uuid, None)
            if sample is not None:
                self._take(host.uuid, sample, servers)

    def _take(self, host_id: str, sample: Sample, vms: Mapping[str, VmFacts]) -> None:
        self.hosts.add(Subject(host_id), sample.span_s, sample.host, host_id)
        for uuid in sample.vms.keys() & vms.keys():
            if server := self._subjects.servers.get(vms[uuid].server_id):
                self.servers.add(server, sample.span_s, sample.vms[uuid], host_id)
            for disk in vms[uuid].disks:
                volume, load = self._subjects.volumes.get(disk.disk_id), sample.disks.get((uuid, disk.device))
                if volume and load:
                    self.volumes.add(volume, sample.span_s, load)

    def _take_balancers(self, fabric: FabricStatus) -> None:
        """Add each load balancer's load to its history.

        Hosts report the counters with the status of their networks, so no call is needed.
        """
        earlier = self._readings
        self._readings = {}
        for key, subject in self._subjects.balancers.items():
            host, status = fabric.active.get(key, ""), fabric.balancers.get(key)
            if status and status.listeners and host in fabric.answered_s:
                now = self._readings[subject] = Reading(host, fabric.answered_s[host], status.listeners)
                if (before := earlier.get(subject)) and now.time_s > before.time_s:
                    self.balancers.add(subject, now.time_s - before.time_s, load_between(before, now))

    def _failed(self, host: HostFacts, problem: str) -> None:
        if host.uuid not in self.problems:
            log.warning("a host cannot be measured", host=host.name, reason=problem)
        self.problems[host.uuid] = problem

"""Samples every live host, and keeps the histories of hosts and servers.

Problem: a host can take minutes to fail a request, and scrapes and pages must not wait for it.

Idea: only this background task talks to hosts, each in a task of its own. Readers get what is in memory.

Invariants:
- A server is counted on the one host where its pool says it runs, also while a migration has it on two.
- Figures older than FRESH_S are not shown as current.
- A history is dropped once all of it is older than the longest period.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HostFacts, HypervisorError
from scheduler.drivers.metrics import Load, MetricVerbs, Sample, metric_verbs
from scheduler.lifecycle.metrics.history import RETENTION_S, History, Period, Series, Totals
from scheduler.pools.links import Pools
from scheduler.records.types import ServerRecord, ServerState
from scheduler.tasks.periodic import PeriodicJobs

log = structlog.get_logger("scheduler.metrics")

INTERVAL_S: Final = 15.0
SAMPLE_S_MAX: Final = 12.0
"""Less than the interval, so a host never has two requests open."""
FRESH_S: Final = 3 * INTERVAL_S


class Histories:
    """The histories by the id of a host or server."""

    def __init__(self) -> None:
        self._by_id: dict[str, History] = {}
        self._now_s = trio.current_time

    def add(self, key: str, span_s: float, load: Load, host: str) -> None:
        """Take a sample that has just arrived."""
        self._now_s = trio.lowlevel.current_clock().current_time  # `current` also runs in the database's thread
        now_s = self._now_s()
        if key not in self._by_id:
            self._by_id[key] = History(now_s)
        self._by_id[key].add(now_s, span_s, load, host)

    def current(self, key: str, host: str) -> tuple[Load, Totals] | tuple[None, None]:
        """The latest figures, if they are fresh and were measured on that host."""
        found = self._by_id.get(key)
        if found is None or found.host != host or self._now_s() - found.measured_s > FRESH_S:
            return None, None
        return found.latest, found.totals

    def of_server(self, server: ServerRecord) -> tuple[Load, Totals] | tuple[None, None]:
        """A server's load, unless it has stopped since."""
        is_off = server.state in (ServerState.STOPPED, ServerState.SUSPENDED)
        return (None, None) if is_off else self.current(server.id, server.host_id)

    def series(self, key: str, period: Period) -> Series:
        """All gaps for what was never measured."""
        now_s = trio.current_time()
        return (self._by_id.get(key) or History(now_s)).series(period, now_s)

    def recent(self, server: ServerRecord, field: str, period_s: int, count: int) -> list[list[float]]:
        """The measured values of a field of Load in each of the last periods, oldest first. A gap is an empty list."""
        found = self._by_id.get(server.id)
        return found.recent(field, period_s, count, self._now_s()) if found else [[] for _ in range(count)]

    def means(self, server: ServerRecord, field: str, period_s: int, count: int) -> list[float | None]:
        """The average in each of the last periods, oldest first. A gap is None."""
        return [sum(each) / len(each) if each else None for each in self.recent(server, field, period_s, count)]

    def expire(self) -> None:
        """Forget what was not measured for a whole retention period."""
        oldest_s = trio.current_time() - RETENTION_S
        self._by_id = {key: each for key, each in self._by_id.items() if each.measured_s > oldest_s}

    def __len__(self) -> int:
        return len(self._by_id)


class Monitor:
    """The monitor of one controller. Several controllers each measure for themselves."""

    def __init__(self, pools: Pools) -> None:
        self._pools = pools
        self.hosts = Histories()
        self.servers = Histories()
        self.problems: dict[str, str] = {}
        """By host id: why its last sample failed."""

    async def run(self, jobs: PeriodicJobs) -> None:
        await jobs.repeat("load-samples", self._run_once, INTERVAL_S)

    async def _run_once(self) -> float:
        next_s = trio.current_time() + INTERVAL_S
        asked = await self.sample_all()
        # The first round comes before any pool has answered.
        return max(0.0, next_s - trio.current_time()) if asked else INTERVAL_S / 5

    async def sample_all(self) -> int:
        """One round. Each answer counts as soon as it arrives. Returns how many hosts were asked."""
        asked = set()
        async with trio.open_nursery() as nursery:
            for link in self._pools.links.values():
                verbs = metric_verbs(link.hypervisor)
                if verbs is None or link.inventory is None or link.problem:
                    continue
                servers: defaultdict[str, dict[str, str]] = defaultdict(dict)
                for vm in link.inventory.vms:
                    if vm.server_id and not vm.snapshot_id:
                        servers[vm.host][vm.uuid] = vm.server_id
                for host in link.inventory.hosts:
                    if host.live:
                        asked.add(host.uuid)
                        nursery.start_soon(self._sample, verbs, host, servers[host.uuid])
        self.problems = {key: text for key, text in self.problems.items() if key in asked}
        self.hosts.expire()
        self.servers.expire()
        return len(asked)

    async def _sample(self, verbs: MetricVerbs, host: HostFacts, servers: Mapping[str, str]) -> None:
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

    def _take(self, host_id: str, sample: Sample, servers: Mapping[str, str]) -> None:
        self.hosts.add(host_id, sample.span_s, sample.host, host_id)
        for uuid in sample.vms.keys() & servers.keys():
            self.servers.add(servers[uuid], sample.span_s, sample.vms[uuid], host_id)

    def _failed(self, host: HostFacts, problem: str) -> None:
        if host.uuid not in self.problems:
            log.warning("a host cannot be measured", host=host.name, reason=problem)
        self.problems[host.uuid] = problem

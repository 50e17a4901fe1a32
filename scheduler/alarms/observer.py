"""Gathers what the rule of a threshold or member-health alarm needs, and has it decided.

Invariants:
- An alarm sees only servers and load balancers of its own project.
- A server whose last sample is not fresh has a gap in its newest period, however many samples that period has.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final

from sqlalchemy import Connection

from scheduler.alarms.decisions import Decision, Reading, decide_members, decide_threshold, reading
from scheduler.alarms.filters import parse_filter
from scheduler.alarms.meters import METERS
from scheduler.alarms.resources import FIELDS, as_resource
from scheduler.drivers.fabric import FabricStatus
from scheduler.lifecycle.controller import Controller
from scheduler.networks.operations.fabric import fabric_status
from scheduler.records import store
from scheduler.records.alarms import MEMBER_HEALTH, NO_DATA, AlarmRecord, AlarmRule
from scheduler.records.balancers import BalancerRecord, MemberPoolRecord, MemberRecord
from scheduler.records.types import ServerRecord, ServerState

SELECTIONS_MAX: Final = 2000
"""The queries of one project whose results are kept."""


class ProjectServers:
    """The running servers of one project. The results of queries are kept for as long as none of them changes."""

    def __init__(self, by_id: Mapping[str, ServerRecord]) -> None:
        self.by_id = by_id
        self._selections: dict[str, list[ServerRecord]] = {}

    @cached_property
    def _resources(self) -> list[dict[str, Any]]:
        return [as_resource(each) for each in self.by_id.values()]

    def watched_by(self, rule: AlarmRule) -> list[ServerRecord]:
        if rule.resource_id:
            return [self.by_id[rule.resource_id]] if rule.resource_id in self.by_id else []
        if rule.query not in self._selections:
            if len(self._selections) >= SELECTIONS_MAX:
                self._selections.clear()
            found = filter(parse_filter(rule.query, FIELDS), self._resources)
            self._selections[rule.query] = [self.by_id[each["id"]] for each in found]
        return self._selections[rule.query]


class Observer:
    """The cloud during one round. It takes over what the `previous` one knows of unchanged projects."""

    def __init__(
        self, controller: Controller, servers: Iterable[ServerRecord], previous: Observer | None = None
    ) -> None:
        self._controller = controller
        self._now_s = controller.tools.now_s()
        running: defaultdict[str, dict[str, ServerRecord]] = defaultdict(dict)
        for server in servers:
            if server.state is ServerState.ACTIVE:
                running[server.project][server.id] = server
        known = previous.projects if previous else {}
        self.projects: defaultdict[str, ProjectServers] = defaultdict(lambda: ProjectServers({}))
        for project, by_id in running.items():
            is_same = project in known and known[project].by_id == by_id
            self.projects[project] = known[project] if is_same else ProjectServers(by_id)

    async def decide(self, alarm: AlarmRecord) -> Decision:
        if alarm.type == MEMBER_HEALTH:
            fabric = self._fabric
            return await self._controller.tools.database.look_up(lambda each: self._of_members(each, alarm, fabric))
        servers = self.projects[alarm.project].watched_by(alarm.rule)
        return decide_threshold(alarm.rule, [self._read(alarm.rule, each) for each in servers], alarm.state)

    def _read(self, rule: AlarmRule, server: ServerRecord) -> Reading:
        histories = self._controller.monitor.servers
        periods = histories.recent(server, METERS[rule.metric].field, rule.granularity, rule.evaluation_periods)
        is_fresh = histories.of_server(server)[0] is not None
        return reading(rule, server, periods if is_fresh else [*periods[:-1], []], self._now_s)

    @cached_property
    def _fabric(self) -> FabricStatus:
        return fabric_status(self._controller.tools.pools)

    def _of_members(self, connection: Connection, alarm: AlarmRecord, fabric: FabricStatus) -> Decision:
        pool = store.find(connection, MemberPoolRecord, alarm.rule.pool_id)
        if pool is None or not store.count_of(connection, BalancerRecord, id=pool.balancer_id, project=alarm.project):
            return Decision(NO_DATA, "The project has no such pool")
        reported = fabric.balancers.get(pool.balancer_id) if pool.balancer_id in fabric.active else None
        members = store.all_of(connection, MemberRecord, balancer_id=pool.balancer_id, pool_id=pool.id)
        return decide_members(members, reported.members if reported else {}, self._now_s)

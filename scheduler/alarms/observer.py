"""Gathers what the rule of a threshold or member-health alarm needs, and has it decided.

Invariants:
- An alarm sees only servers and load balancers of its own project.
- A server whose last sample is not fresh has a gap in its newest period, however many samples that period has.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache, cached_property

from sqlalchemy import Connection

from scheduler.alarms.decisions import Decision, Reading, decide_members, decide_threshold, reading
from scheduler.alarms.filters import parse_filter, passing
from scheduler.alarms.meters import METERS
from scheduler.alarms.resources import FIELDS, as_resource
from scheduler.drivers.fabric import FabricStatus
from scheduler.lifecycle.controller import Controller
from scheduler.networks.operations.fabric import fabric_status
from scheduler.records import store
from scheduler.records.applications.alarms import MEMBER_HEALTH, NO_DATA, AlarmRecord, AlarmRule
from scheduler.records.network.balancers import BalancerRecord, MemberPoolRecord, MemberRecord
from scheduler.records.types import ServerRecord, ServerState


class _ProjectServers:
    """The running servers of one project. A query of the `previous` round is applied only to those that have changed."""

    def __init__(self, by_id: Mapping[str, ServerRecord], previous: _ProjectServers | None = None) -> None:
        self._by_id = by_id
        self._selections: dict[str, set[str]] = {}
        """By query: the ids of the servers that it selects."""
        self._earlier_selections: Mapping[str, set[str]] = previous._selections if previous else {}
        before = previous._by_id if previous else {}
        all_ids = before.keys() | by_id.keys()
        self._changed = {key for key in all_ids if before.get(key) is not by_id.get(key)}
        self._resource = cache(lambda key: as_resource(by_id[key]))

    async def watched_by(self, rule: AlarmRule) -> list[ServerRecord]:
        """Return the running servers that the rule names or that its query selects, ordered by id."""
        if rule.resource_id:
            server = self._by_id.get(rule.resource_id)
            return [] if server is None else [server]
        if rule.query not in self._selections:
            self._selections[rule.query] = await self._select(rule.query)
        return [self._by_id[key] for key in sorted(self._selections[rule.query])]

    async def _select(self, query: str) -> set[str]:
        """Return the ids of the servers that match. For unchanged servers the previous round's answer is reused."""
        wanted = parse_filter(query, FIELDS)
        earlier = self._earlier_selections.get(query)
        if earlier is None:
            candidates = set(self._by_id)
            kept = set[str]()
        else:
            candidates = self._changed & self._by_id.keys()
            kept = earlier - self._changed
        return kept.union(await passing(lambda key: wanted(self._resource(key)), candidates))


class Observer:
    """The cloud during one round. Alarms that need the same values of a server share them."""

    def __init__(
        self, controller: Controller, servers: Iterable[ServerRecord], previous: Observer | None = None
    ) -> None:
        self._controller = controller
        self._now_s = controller.tools.now_s()
        self._readings: dict[tuple[object, ...], Reading] = {}
        running: defaultdict[str, dict[str, ServerRecord]] = defaultdict(dict)
        for server in servers:
            if server.state is ServerState.ACTIVE:
                running[server.project][server.id] = server
        known = previous._projects if previous else {}
        self._projects: dict[str, _ProjectServers] = {
            project: _ProjectServers(by_id, known.get(project)) for project, by_id in running.items()
        }

    async def decide(self, alarm: AlarmRecord) -> Decision:
        """Return the decision for a threshold or member-health alarm, from present measurements. Nothing is written."""
        if alarm.type == MEMBER_HEALTH:
            fabric = self._fabric
            return await self._controller.tools.database.look_up(lambda each: self._decide_members(each, alarm, fabric))
        project = self._projects.get(alarm.project)
        servers = [] if project is None else await project.watched_by(alarm.rule)
        readings = [self._read(alarm.rule, server) for server in servers]
        return decide_threshold(alarm.rule, readings, alarm.state)

    def _read(self, rule: AlarmRule, server: ServerRecord) -> Reading:
        """Return a server's values for the rule. They are computed once a round for all rules that need the same."""
        key = (server.id, rule.metric, rule.aggregation_method, rule.granularity, rule.evaluation_periods)
        if key not in self._readings:
            self._readings[key] = self._read_anew(rule, server)
        return self._readings[key]

    def _read_anew(self, rule: AlarmRule, server: ServerRecord) -> Reading:
        """Compute a server's values from the monitor's samples. Without a fresh sample, the newest period is a gap."""
        histories = self._controller.monitor.servers
        field = METERS[rule.metric].field
        periods = histories.recent(server, field, rule.granularity, rule.evaluation_periods)
        is_fresh = histories.of_server(server)[0] is not None
        return reading(rule, server, periods if is_fresh else [*periods[:-1], []], self._now_s)

    @cached_property
    def _fabric(self) -> FabricStatus:
        """What the hosts last reported about networks and load balancers. It is gathered once a round."""
        return fabric_status(self._controller.tools.pools)

    def _decide_members(self, connection: Connection, alarm: AlarmRecord, fabric: FabricStatus) -> Decision:
        """Decide a member-health alarm from what the hosts report of its pool. Another project's pool counts as missing."""
        pool = store.find(connection, MemberPoolRecord, alarm.rule.pool_id)
        if pool is None or not store.count_of(connection, BalancerRecord, id=pool.balancer_id, project=alarm.project):
            return Decision(NO_DATA, "The project has no such pool")
        reported = fabric.balancers.get(pool.balancer_id) if pool.balancer_id in fabric.active else None
        members = store.all_of(connection, MemberRecord, balancer_id=pool.balancer_id, pool_id=pool.id)
        return decide_members(members, reported.members if reported else {}, self._now_s)

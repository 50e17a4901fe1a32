"""A controller without pools, whose servers are only records and whose clock the test moves."""

from __future__ import annotations

import uuid
from dataclasses import replace

import pytest

from ringstead.api.core.rights import may
from scheduler.alarms.evaluator import ROUND_S, Evaluator
from scheduler.alarms.firing import Firing
from scheduler.alarms.meters import group_query
from scheduler.alarms.outbox import Outbox
from scheduler.alarms.resources import GROUP_KEY
from scheduler.drivers.metrics import Load
from scheduler.images.allow_list import AllowList
from scheduler.lifecycle.controller import Controller
from scheduler.lifecycle.self_service import SelfService
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.applications.alarms import GROUP_THRESHOLD
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.alarms import CreateAlarm, ListAlarmHistory, ShowAlarm
from scheduler.service.service import Caller, CloudService
from scheduler.sql.database import Database
from scheduler.tasks.tools import Tools
from tests.scheduler.records.conftest import engine

__all__ = ["engine"]

SECRETS = PoolSecrets(bytes(32))
HOOK = "http://127.0.0.1:1/hooks/top-secret"
SIGNAL = f"trust+http://127.0.0.1:1/orchestration/signal/{uuid.UUID(int=1)}/top-secret"
ALLOWED = SelfService(
    alarm_webhooks=AllowList.parse(["http://127.0.0.1:1/hooks"]), alarm_recipients=("*@example.test",)
)


class Rig:
    """`signals` and `sent` have the bodies that left. `problem` is what receivers answer."""

    def __init__(self, engine, clock, name="one"):
        self.engine, self.clock = engine, clock
        self.signals, self.sent, self.problem, self.servers = [], [], "", {}
        database = Database(engine, in_threads=False)
        tools = Tools(database, None, Pools(None), None, None, self.now_s, lambda: str(uuid.uuid4()))
        self.controller = Controller(name, tools, None, None)
        self.controller.self_service = ALLOWED
        self.service = CloudService(self.controller, None, SECRETS, None, may)
        self.outbox = Outbox(self.controller, SECRETS, self._send)
        self.on_signal = lambda transaction: None
        self.evaluator = Evaluator(self.controller, Firing(SECRETS, self._signal, self._signal), self.outbox.wake)

    def another(self, name="one") -> Rig:
        """A new process on the same database."""
        other = Rig(self.engine, self.clock, name)
        other.servers, other.signals, other.sent = self.servers, self.signals, self.sent
        return other

    def now_s(self):
        return 1_800_000_000 + self.clock.current_time()

    def _signal(self, transaction, _project, _target, body):
        self.on_signal(transaction)
        self.signals.append(body)
        return "scaled"

    async def _send(self, _project, url, message):
        self.sent.append((url, message.body["current"]))
        return self.problem

    def write(self, work, *arguments, **more):
        with self.engine.begin() as connection:
            return work(connection, *arguments, **more)

    def add_server(self, name, project="demo", **more):
        server = ServerRecord(str(uuid.uuid4()), name, project, ServerState.ACTIVE, 512, 2, 1, name, "small", 0.0)
        self.servers[name] = replace(server, metadata={GROUP_KEY: "web"}, **more)
        self.write(store.add, self.servers[name])

    async def ask(self, request):
        return await self.service.ask(Caller("demo:alice", "demo"), request)

    async def create(self, comparison="gt", name="it", **settings):
        """By default on cpu_util of the group, against 50 % in two periods of 30 s."""
        rule = {"metric": "cpu_util", "threshold": 50, "granularity": 30, "evaluation_periods": 2}
        rule |= {"comparison_operator": comparison, "query": group_query("web")}
        defaults = {"type": GROUP_THRESHOLD, "rule": rule, "alarm_actions": [SIGNAL]}
        return await self.ask(CreateAlarm(name, "demo", defaults | settings))

    async def round(self, **percent):
        for name, value in percent.items():
            self.controller.monitor.servers.add(self.servers[name], ROUND_S, Load(value / 50), "")
        await self.evaluator.run_once()
        await self.outbox.run_once()

    async def run(self, seconds, **percent):
        """Only the named servers are measured."""
        for _ in range(int(seconds // ROUND_S)):
            self.clock.jump(ROUND_S)
            await self.round(**percent)

    async def state(self, name="it"):
        return (await self.ask(ShowAlarm(name))).record.state

    async def history(self, name="it"):
        return await self.ask(ListAlarmHistory(name))


@pytest.fixture
async def rig(engine, mock_clock):
    """With the servers `a` and `b` in the group `web`. A test must name `mock_clock` too, or trio does not use it."""
    made = Rig(engine, mock_clock)
    made.add_server("a")
    made.add_server("b")
    return made

"""The CPU time of alarms: one on each server, two on each group of ten, and one on events.

The evaluator and the outbox run in this process on a SQLite file, with a clock that jumps from round to round. Servers are
records, and their samples are made up and not counted. Each server's alarm fires once an hour. Half of the groups' alarms
repeat an action every minute. Signals and messages end where they would leave `scheduler.alarms`.
"""

from __future__ import annotations

import time
import uuid
from dataclasses import replace
from pathlib import Path
from typing import Any

import trio
from trio.testing import MockClock

from bench.load import WrongAnswerError
from bench.measure import say
from scheduler.alarms.evaluator import ROUND_S, Evaluator
from scheduler.alarms.firing import Firing
from scheduler.alarms.meters import group_query, periods_for
from scheduler.alarms.outbox import Outbox
from scheduler.alarms.resources import GROUP_KEY
from scheduler.drivers.metrics import Load
from scheduler.images.allow_list import AllowList
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.lifecycle.self_service import SelfService
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.applications.alarms import EVENT, GROUP_THRESHOLD, NO_DATA, SERVER_THRESHOLD, AlarmRecord
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.alarms import CreateAlarm
from scheduler.service.service import Caller, CloudService
from scheduler.sql.database import Database
from scheduler.tasks.tools import Tools

PERCENT_MAX = 2
WINDOW_S = 300
ROUNDS = 40
HOOK = "http://127.0.0.1/hook"
SIGNAL = f"http://127.0.0.1/signal/{uuid.UUID(int=0)}/secret"
SECRETS = PoolSecrets(bytes(32))
UNUSED: Any = None


def measure(folder: Path, server_count: int) -> bool:
    """Whether the target is met."""
    clock, engine = MockClock(), open_database(sqlite_url(folder / "controller.db"), one_connection=True)
    percent = trio.run(_percent, Database(engine), server_count, clock, clock=clock)
    engine.dispose()
    say(f"alarms on {server_count} servers and their groups: {percent:.2f} % of a core (target: {PERCENT_MAX})")
    return percent <= PERCENT_MAX


async def _percent(database: Database, server_count: int, clock: MockClock) -> float:
    tools = Tools(database, UNUSED, Pools(UNUSED), UNUSED, UNUSED, lambda: 1.8e9 + clock.current_time(), _new_id)
    settings = ControllerSettings(self_service=SelfService(alarm_webhooks=AllowList.parse([HOOK])))
    controller = Controller("bench", tools, UNUSED, UNUSED, settings)
    servers = await _populate(controller, server_count)
    outbox = Outbox(controller, SECRETS, _send)
    evaluator = Evaluator(controller, Firing(SECRETS, lambda *_: "", lambda *_: ""), outbox.wake)
    cpu_s = 0.0
    for number in range(-int(WINDOW_S // ROUND_S), ROUNDS):
        clock.jump(ROUND_S)
        for index, server in enumerate(servers):
            is_busy = (number + 24 * index + index // 10) % 240 < 24
            controller.monitor.servers.add(server, ROUND_S, Load(0.95 if is_busy else 0.05))
        if number >= -2:  # the rounds that give each alarm its first state are not counted
            await database.transact(lambda each: store.change(each, ServerRecord, servers[0].id, description=_new_id()))
            before_s = time.process_time()
            await evaluator.run_once()
            await outbox.run_once()
            cpu_s += (time.process_time() - before_s) * (number >= 0)
    if await database.transact(lambda each: store.count_of(each, AlarmRecord, state=NO_DATA)) > 1 + server_count // 20:
        raise WrongAnswerError("too many alarms have no state")
    return 100 * cpu_s / (ROUNDS * ROUND_S)


async def _populate(controller: Controller, count: int) -> list[ServerRecord]:
    model = ServerRecord("", "", "bench", ServerState.ACTIVE, 256, 1, 1 << 30, "", "small", 0.0)
    servers = [replace(model, id=_new_id(), name=f"web-{n}", metadata={GROUP_KEY: str(n // 10)}) for n in range(count)]
    with controller.tools.database.engine.begin() as connection:
        for server in servers:
            store.add(connection, server)
    cloud = CloudService(controller, UNUSED, SECRETS, UNUSED, lambda *_: True)

    async def create(kind: str, action: str, **rule: Any) -> None:
        rule |= {} if kind == EVENT else {"metric": "cpu_util", "threshold": 50, **periods_for(WINDOW_S)}
        settings = {"type": kind, "rule": rule, "alarm_actions": [action], "repeat_actions": action == SIGNAL}
        await cloud.ask(Caller("bench"), CreateAlarm(_new_id(), "bench", settings))

    for server in servers:
        await create(SERVER_THRESHOLD, HOOK, resource_id=server.id, comparison_operator="gt")
    for group in range(count // 10):
        for comparison in ("gt", "lt"):
            await create(GROUP_THRESHOLD, SIGNAL, query=group_query(str(group)), comparison_operator=comparison)
    await create(EVENT, HOOK, event_type="*.error")
    return servers


def _new_id() -> str:
    return str(uuid.uuid4())


async def _send(*_: object) -> str:
    await trio.lowlevel.checkpoint()
    return ""

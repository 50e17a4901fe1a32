"""A cloud with a resource type that keeps a ledger."""

from __future__ import annotations

import sqlite3
import uuid

import pytest
import trio

from ringstead.api.core.rights import may
from scheduler.claims.sql import SqlClaims
from scheduler.lifecycle.controller import Controller
from scheduler.pools.chooser import RingChooser
from scheduler.pools.links import Pools
from scheduler.records.secrets import PoolSecrets
from scheduler.service.service import CloudService
from scheduler.sql.database import Database
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.schema import Property
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType
from scheduler.tasks.tools import Tools
from tests.scheduler.lifecycle.world import Shelf, memory_engine
from tests.support.stacks import Stacks, running_stacks


class Things(ResourceType):
    """`alive` is the cloud. Each change takes effect halfway through its second. Nothing in use can be deleted."""

    name = "Test::Thing"
    properties = {
        "fixed": Property(),
        "label": Property(on_change="update"),
        "uses": Property(on_change="update"),
        "fails": Property("boolean", on_change="update"),
        "has_data": Property("boolean", on_change="update"),
    }
    attributes = {"label": "The label."}

    def __init__(self):
        self.alive, self.log, self.released = {}, [], set()

    async def create(self, step):
        await trio.sleep(0.5)
        assert step.properties["uses"] in (None, *self.alive)
        self.log.append(f"{'update' if step.id in self.alive else 'create'} {step.name}")
        self.alive[step.id] = dict(step.properties)
        await trio.sleep(0.5)
        if step.properties["fails"]:
            raise ResourceFailed(f"no luck with {step.properties['label']}")
        return Outcome({"label": step.properties["label"]})

    async def delete(self, step):
        await trio.sleep(0.5)
        assert all(each["uses"] != step.id for each in self.alive.values())
        self.log.append(f"delete {step.name}")
        self.alive.pop(step.id, None)
        self.released.discard(step.id)
        await trio.sleep(0.5)

    async def observe(self, resource, last):
        if found := self.alive.get(resource.id):
            is_same = found["label"] == resource.properties["label"]
            return Outcome(
                {"label": found["label"]}, differences={} if is_same else {"label": f"it is {found['label']}"}
            )
        return None

    async def data_at_risk(self, resource):
        return "its data" if self.alive.get(resource.id, {}).get("has_data") else ""

    async def release(self, step, successor):
        self.released.add(step.id)

    async def reclaim(self, step):
        self.released.discard(step.id)

    async def suspend(self, step):
        self.log.append(f"suspend {step.name}")

    async def resume(self, step):
        self.log.append(f"resume {step.name}")


def thing(uses: str = "", **properties) -> dict:
    """A resource of that type."""
    return {"type": Things.name, "properties": properties | ({"uses": {"get_resource": uses}} if uses else {})}


def template(**resources) -> dict:
    """With only resources."""
    return {"resources": resources}


def scaling(member: dict, **more) -> dict:
    """A group of one, and the policies `up` and `down`."""
    policy = {"auto_scaling_group_id": {"get_resource": "group"}, "adjustment_type": "change_in_capacity"}
    resources = {
        "group": {
            "type": "OS::Heat::AutoScalingGroup",
            "properties": {"min_size": 1, "max_size": 5, "resource": member},
        },
        "up": {"type": "OS::Heat::ScalingPolicy", "properties": policy | {"scaling_adjustment": 1}},
        "down": {"type": "OS::Heat::ScalingPolicy", "properties": policy | {"scaling_adjustment": -1}},
    }
    outputs = {
        "size": {"value": {"get_attr": ["group", "current_size"]}},
        "url": {"value": {"get_attr": ["up", "signal_url"]}},
    }
    return {"resources": resources | more, "outputs": outputs}


@pytest.fixture
def things(monkeypatch):
    """The type, known to templates."""
    monkeypatch.setitem(resource_types(), Things.name, made := Things())
    return made


def service_on(database: Database, name: str = "one") -> CloudService:
    """A controller without pools, on trio's clock."""
    now_s = trio.lowlevel.current_clock().current_time
    claims = SqlClaims(database.engine, now_s)
    chooser = RingChooser(claims, now_s)
    tools = Tools(database, claims, Pools(None), chooser, Shelf(), now_s, lambda: str(uuid.uuid4()))
    return CloudService(Controller(name, tools, chooser, None), Shelf(), PoolSecrets(bytes(32)), None, may)


def sqlite_of(stacks: Stacks) -> sqlite3.Connection:
    """For copying and restoring the database."""
    return stacks.service.tools.database.engine.raw_connection().driver_connection


@pytest.fixture(scope="package")
def empty_database():
    """One engine for all tests, which keeps its compiled statements, and the image of its empty tables."""
    engine = memory_engine()
    yield engine, engine.raw_connection().driver_connection.serialize()
    engine.dispose()


@pytest.fixture
async def stacks(empty_database, things):
    """Of a member."""
    engine, image = empty_database
    engine.raw_connection().driver_connection.deserialize(image)
    async with running_stacks(service_on(Database(engine, in_threads=False))) as running:
        yield running

"""A request about one resource costs the database the same, however many others there are.

The cases come from the route tables, so a new route is covered once `furnish` creates its resource. The cost is counted in
steps of SQLite's virtual machine, which also reveal a query that returns one row but scans its table.
"""

from __future__ import annotations

import itertools
import json
import re
import uuid
from functools import partial

import pytest
from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.types import FlavorRecord
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_authorization import PARAMETER, ROUTES, furnish, send
from tests.support.balancers import allow_balancers

pytestmark = pytest.mark.slow

COPY_COUNT = 30
NOT_COPIED = ("pools", "hosts", "srs", "reported_zones", "tasks")
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|reds-policy|reds-limit")
LEFT_OUT = re.compile("/v2.0/lbaas|disassociate_all")
"""Other paths of the same routes, and a GET that changes all volume types."""
PAGES = {
    "servers": "server",
    "volumes": "volume",
    "networks": "network",
    "networks/routers": "router",
    "networks/load-balancers": "loadbalancer",
}
"""A security group's page is missing: it searches the project's ports for members."""


def copy_resources(connection: Connection) -> None:
    """Each copy is in the same project, and refers to the other copies of its number."""
    tables = [table for table in store.TABLES.values() if table.name not in NOT_COPIED]
    rows = [(table, dict(row)) for table in tables for row in connection.execute(table.select()).mappings()]
    rows = [(table, row) for table, row in rows if UUID.search(row["id"])]
    for number in range(COPY_COUNT):
        new_ids = {row["id"]: str(uuid.uuid5(uuid.NAMESPACE_OID, f"{row['id']}/{number}")) for _, row in rows}
        renumber = partial(UUID.sub, lambda found, new_ids=new_ids: new_ids.get(found[0], found[0]))
        for table, row in rows:
            copy = {k: v if isinstance(v, bytes) else json.loads(renumber(json.dumps(v))) for k, v in row.items()}
            copy |= {key: f"{row[key]}{number}" for key in ("name", "mac") if key in row}
            connection.execute(table.insert(), copy)


async def test_one_resource_costs_the_same_among_many(tmp_path, monkeypatch):
    """Reads and updates of the APIs, and the console's pages, take less than one step more for each added copy."""
    allow_balancers(monkeypatch)
    async with served_api(tmp_path) as api:
        member, admin = await api.user("red", "member"), await api.user("red", "admin", admin=True)
        for client in (member, admin):
            client.headers["OpenStack-API-Version"] = "compute latest, volume latest"
        ids, visitor = await furnish(api, member), await new_visitor(api, "red")
        controller, database = api.cloud.controller, api.cloud.controller.tools.database
        ids["flavor"] = (await controller.records(FlavorRecord))[0].id
        spec = await admin.post("/volume/v3/qos-specs", json={"qos_specs": {"name": "slow"}})
        ids["qos_spec"] = spec.json()["qos_specs"]["id"]
        controller._nursery.cancel_scope.cancel()  # its periodic jobs would be counted too
        await api.stacks.crash()
        requests = {
            f"{method} {path}": partial(send, admin if "{qos_spec}" in path else member, method, path, ids)
            for method, path, _ in ROUTES
            if (names := set(PARAMETER.findall(path))) and names <= ids.keys() and not LEFT_OUT.search(path)
            if method == "GET"
            or (method == "PUT" and path.endswith("}") and "{router}" not in path)  # it waits for its VM
        }
        requests |= {path: partial(visitor.get, f"/{path}/show", name=ids[noun]) for path, noun in PAGES.items()}
        steps = []
        await database.transact(
            lambda c: c.connection.driver_connection.set_progress_handler(lambda: steps.append(1), 1)
        )

        async def costs() -> dict[str, tuple[int, int]]:
            found = {}
            for name, request in requests.items():
                database._results.clear()  # as after any commit
                steps.clear()
                found[name] = (await request()).status_code, len(steps)
            return found

        await costs()  # the first update of a name does more than its repetitions
        few = await costs()
        await database.transact(copy_resources)
        many = await costs()
    assert sum(status == 200 and count > 0 for status, count in few.values()) > 60
    grown = [
        f"{name}: {few[name]} -> {status, count}"
        for name, (status, count) in many.items()
        if status != few[name][0] or count - few[name][1] >= COPY_COUNT
    ]
    assert not grown, "\n".join(grown)


FILTERS = {
    "networks": ("id", "name"),
    "subnets": ("id", "name", "network_id"),
    "subnetpools": ("id", "name"),
    "ports": ("id", "name", "network_id", "device_id", "mac_address"),
    "routers": ("id", "name"),
    "floatingips": ("id", "floating_ip_address", "port_id", "router_id", "floating_network_id"),
    "security-groups": ("id", "name"),
    "security-group-rules": ("id", "security_group_id"),
    "qos/policies": ("id", "name"),
}


def copy_privately(project: str, connection: Connection) -> None:
    """The copies are in this project, and none is offered to others: a member's search by name reads all that are."""
    tables = [table for table in store.TABLES.values() if "project" in table.c and table.name not in NOT_COPIED]
    old = {table: list(connection.scalars(table.select().with_only_columns(table.c.id))) for table in tables}
    copy_resources(connection)
    for table, ids in old.items():
        closed = {flag: False for flag in ("shared", "external") if flag in table.c}
        connection.execute(table.update().where(table.c.id.not_in(ids)).values(project=project, **closed))


@pytest.mark.parametrize("owner", ["red", "blue"])
async def test_filtered_network_lists_cost_the_same_among_many(tmp_path, monkeypatch, owner):
    """For members and administrators. They have the items of the whole list that match, in its order."""
    allow_balancers(monkeypatch)
    async with served_api(tmp_path) as api:
        member, admin = await api.user("red", "member"), await api.user("red", "admin", admin=True)
        member.headers["OpenStack-API-Version"] = "compute latest, volume latest"
        await furnish(api, member)
        controller, database = api.cloud.controller, api.cloud.controller.tools.database

        async def listed(client, query):
            answer = await client.get(f"/network/v2.0/{query}")
            assert answer.status_code == 200, answer.text
            return next(iter(answer.json().values()))

        port, *_ = await listed(member, "ports")
        await member.put(f"/network/v2.0/ports/{port['id']}", json={"port": {"name": "front"}})
        controller._nursery.cancel_scope.cancel()  # its periodic jobs would be counted too
        await api.stacks.crash()
        expected = {f"ports?fixed_ips=subnet_id={port['fixed_ips'][0]['subnet_id']}": None}
        for path, names in FILTERS.items():
            items = await listed(member, path)
            assert items, path
            assert await listed(member, f"{path}?tags=none") == []
            for name, value in ((name, item[name]) for name in names for item in items if item[name]):
                expected[f"{path}?{name}={value}"] = [each["id"] for each in items if each[name] == value]
            if owner == "blue":
                expected[f"{path}?project_id=red"] = [each["id"] for each in items if each["project_id"] == "red"]
        expected |= {"networks?router:external=true": None, "subnets?router:external=true": None}
        steps = []
        await database.transact(
            lambda c: c.connection.driver_connection.set_progress_handler(lambda: steps.append(1), 1)
        )

        async def costs() -> dict[tuple[str, bool], int]:
            found = {}
            for (query, ids), client in itertools.product(expected.items(), (member, admin)):
                database._results.clear()
                steps.clear()
                shown = [each["id"] for each in await listed(client, query)]
                assert shown == ids if ids else shown, query
                found[query, client is admin] = len(steps)
            return found

        few = await costs()
        await database.transact(partial(copy_privately, owner))
        many = await costs()
    grown = [f"{key}: {few[key]} -> {count}" for key, count in many.items() if count - few[key] >= COPY_COUNT]
    assert not grown, "\n".join(grown)

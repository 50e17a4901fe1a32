"""Trove's API, with model guests. `answers/database.py` has the form of each answer."""

from __future__ import annotations

from dataclasses import dataclass

import httpx
import pytest
import trio

from ringstead.api.database import instances
from tests.ringstead.api.support import served_database_api
from tests.support.databases import DatabaseCloud

pytestmark = pytest.mark.slow
USUAL = {"name": "shop", "flavorRef": "small", "volume": {"size": 1}, "nics": [{"net-id": "app"}]}


@dataclass
class Trove:
    client: httpx.AsyncClient
    cloud: DatabaseCloud

    async def send(self, route: str, body: object = None, status: int = 0):
        """Without `status` it must succeed. Of an error, only the message is returned."""
        method, path = route.split()
        answer = await self.client.request(method, f"/database/v1.0/demo{path}", json=body)
        assert answer.status_code == status if status else answer.is_success, answer.text
        content = answer.json() if answer.content else {}
        return next(iter(content.values()))["message"] if answer.is_error else content

    async def create(self, **fields) -> str:
        """The path of an instance that runs."""
        made = (await self.send("POST /instances", {"instance": USUAL | fields}))["instance"]
        assert (made["status"], made["operating_status"]) == ("BUILD", "")
        await self.cloud.settled(made["id"])
        return f"/instances/{made['id']}"

    async def show(self, path: str, *, settled: bool = False):
        if settled:
            await self.cloud.settled(path.rpartition("/")[2])
        return (await self.send(f"GET {path}"))["instance"]

    async def guest(self, path: str):
        return self.cloud.guest(await self.cloud.show(path.rpartition("/")[2]))


@pytest.fixture
async def trove(tmp_path):
    async with served_database_api(tmp_path) as api:
        yield Trove(await api.user(), api.cloud)


async def test_an_instance_reads_back_as_it_was_asked_for(trove):
    """That includes its address, users and databases, and a name that is taken."""
    await trove.create(name="a/b")
    version = (await trove.send("GET /datastores/postgresql"))["datastore"]["default_version"]
    database = {"name": "orders", "character_set": "UTF8", "collate": "C"}
    user = {"name": "app", "host": "%", "databases": [{"name": "orders"}]}
    access = {"is_public": True, "allowed_cidrs": ["198.51.100.0/24"]}
    path = await trove.create(
        name="a/b",
        datastore={"type": "postgresql", "version": version, "version_number": "15.18"},
        volume={"size": 2, "type": "__DEFAULT__"},
        nics=[{"network_id": "app", "ip_address": "10.0.0.77"}],
        access=access,
        databases=[database],
        users=[user | {"password": "secret"}],
    )
    shown = await trove.show(path)
    assert (shown["name"], shown["status"], shown["operating_status"]) == ("a/b", "ACTIVE", "HEALTHY")
    assert (shown["access"], shown["volume"]["size"], shown["ip"][0]) == (access, 2, "10.0.0.77")
    assert [each["type"] for each in shown["addresses"]] == ["private", "public"]
    assert await trove.send(f"GET {path}/databases") == {"databases": [database]}
    assert await trove.send(f"GET {path}/users/app%40%25") == {"user": user}
    first = await trove.send("GET /instances?limit=1&include_clustered=False")
    second = (await trove.client.get(first["links"][0]["href"])).json()
    assert first["instances"][0]["id"] == shown["id"] != second["instances"][0]["id"]


async def test_what_is_not_supported_is_refused_by_name(trove):
    """Nothing is created or changed."""
    for fields, words in (
        ({"replica_of": "other"}, "no replicas"),
        ({"modules": [{"id": "m"}]}, "modules is not supported"),
        ({"region_name": "mars"}, "region_name is not supported"),
        ({"datastore": {"type": "mysql"}}, "use postgresql 15"),
        ({"datastore": {"version_number": "15.1"}}, "must be one of 15.18"),
        ({"nics": [{"port-id": "p"}]}, "port-id is not supported"),
        ({"nics": [{"net-id": "app"}] * 2}, "one network"),
        ({"nics": [{"net-id": "none"}]}, "none"),
        ({"volume": {"size": 1, "type": "gold"}}, "no volume type"),
        ({"volume": {"size": 0}}, "size must be"),
        ({"users": [{"name": "a", "password": "b", "host": "10.0.0.1"}]}, "host is not supported"),
        ({"restorePoint": {"backupRef": ""}}, "backupRef"),
        ({"flavorRef": 7}, "flavor"),
    ):
        assert words in await trove.send("POST /instances", {"instance": USUAL | fields}, 400)
    assert await trove.send("GET /instances") == {"instances": []}
    path = await trove.create()
    await trove.cloud.add_image("16.1")
    for route, body, status, words in (
        (f"POST {path}/action", {"promote_to_replica_source": {}}, 400, "no replicas"),
        (f"PUT {path}", {"instance": {"replica_of": None}}, 400, "no replicas"),
        (f"PATCH {path}", {"instance": {"datastore_version": "16"}}, 400, "needs a new instance"),
        (f"POST {path}/users", {"users": [{"name": "root", "password": "b"}]}, 400, "root"),
        (f"PUT {path}/users/app", {"user": {"password": ""}}, 400, "must not be empty"),
        ("POST /backups", {"backup": {"name": "b", "instance": "x", "swift_container": "c"}}, 400, "swift_container"),
        ("POST /configurations", {"configuration": {"name": "c", "values": {"fsync": False}}}, 400, "fsync"),
        ("POST /configurations", {"configuration": {"name": "c", "values": {"work_mem": []}}}, 400, "work_mem"),
        ("GET /backups?all_projects=True", None, 403, "admin"),
        ("GET /clusters", None, 404, "not supported"),
    ):
        assert words in await trove.send(route, body, status)


async def test_access_without_cidrs_follows_is_public(trove):
    """A public instance is open to everybody, and a private one to its network. Named CIDRs stay while they can."""
    path, everybody, own, named = await trove.create(), ["0.0.0.0/0"], ["10.0.0.0/24"], ["10.5.0.0/16"]
    for access, is_public, cidrs in (
        ({}, False, own),
        ({"is_public": True}, True, everybody),
        ({"is_public": False}, False, own),
        ({"is_public": True, "allowed_cidrs": named}, True, named),
        ({"is_public": True}, True, named),
        ({"is_public": False}, False, named),
        ({"allowed_cidrs": []}, False, own),
    ):
        await trove.send(f"PUT {path}", {"instance": {"access": access}})
        shown = await trove.show(path, settled=True)
        assert shown["access"] == {"is_public": is_public, "allowed_cidrs": cidrs}
        assert len(shown["addresses"]) == 1 + is_public


async def test_a_change_does_not_look_finished_before_it_is(trove, monkeypatch):
    """While the guest is silent, each change has its status. Values keep their types."""
    monkeypatch.setattr(instances, "SETTLE_S", 0.01)
    values = {"max_connections": 60, "work_mem": "8MB", "random_page_cost": 1.5, "log_connections": True}
    group = (await trove.send("POST /configurations", {"configuration": {"name": "c", "values": values}}))[
        "configuration"
    ]
    assert group["values"] == values
    path = await trove.create()
    guest = await trove.guest(path)
    await trove.cloud.add_image("15.19")
    for route, body, during, after in (
        (f"PUT {path}", {"instance": {"configuration": group["id"]}}, "BUILD", "RESTART_REQUIRED"),
        (f"POST {path}/action", {"restart": {}}, "REBOOT", "ACTIVE"),
        (f"POST {path}/action", {"resize": {"volume": {"size": 2}}}, "RESIZE", "ACTIVE"),
        (f"PATCH {path}", {"instance": {"datastore_version": "15"}}, "UPGRADE", "ACTIVE"),
    ):
        guest.is_silent = True
        await trove.send(route, body)
        shown, guest.is_silent = await trove.show(path), False
        assert (shown["status"], shown["operating_status"]) == (during, "")
        assert (await trove.show(path, settled=True))["status"] == after


async def test_root_gets_a_new_password_each_time(trove):
    """Unless the request has one. The guest gets only a verifier."""
    path = await trove.create()
    first, second, given = [
        (await trove.send(f"POST {path}/root", body))["user"]["password"] for body in (None, {}, {"password": "mine"})
    ]
    assert (first != second, len(first), given) == (True, 32, "mine")
    assert (await trove.guest(path)).data.root.startswith("SCRAM-SHA-256$")
    await trove.send(f"DELETE {path}/root")
    assert await trove.send(f"GET {path}/root") == {"rootEnabled": False}


async def test_a_backup_is_restored_after_a_forced_deletion(trove):
    """`reset_status` changes nothing in a running instance, and ends a deletion that waits for the store."""
    path = await trove.create()
    (await trove.guest(path)).commit("a row")
    key = path.rpartition("/")[2]
    backup = (await trove.send("POST /backups", {"backup": {"name": "b", "instance": key}}))["backup"]["id"]
    while (await trove.send(f"GET /backups/{backup}"))["backup"]["status"] != "COMPLETED":
        await trio.sleep(0.05)
    await trove.send(f"POST {path}/action", {"reset_status": {}})
    assert (await trove.show(path))["status"] == "ACTIVE"
    (await trove.guest(path)).is_silent = True
    await trove.send(f"DELETE {path}")
    assert (await trove.show(path))["status"] == "SHUTDOWN"
    await trove.send(f"POST {path}/action", {"reset_status": {}})
    await trove.cloud.gone(key)
    await trove.send(f"GET {path}", status=404)
    restored = await trove.create(restorePoint={"backupRef": backup})
    assert (await trove.guest(restored)).values == ["a row"]

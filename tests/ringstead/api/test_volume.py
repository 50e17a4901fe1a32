"""What Block Storage does beyond the form of its answers: filters, flags, reservations, backups and messages."""

from __future__ import annotations

import re

import pytest

from scheduler.errors import QuotaExceeded, ServiceError
from scheduler.lifecycle.volumes.volume_operations import snapshot_volume
from scheduler.records.types import TaskState
from scheduler.requests.projects import SetQuota
from scheduler.requests.servers import SnapshotServer
from scheduler.requests.volumes import AttachVolume, CreateVolume
from tests.ringstead.api.support import served_api

pytestmark = pytest.mark.slow


class Cinder:
    """Alice's client, at the highest microversion unless told otherwise."""

    def __init__(self, api, client):
        self.api, self.cloud, self.client = api, api.cloud, client

    async def __call__(self, method, path, body=None, status=0, version="3.51", **headers):
        headers["OpenStack-API-Version"] = f"volume {version}"
        self.last = answer = await self.client.request(method, f"/volume/v3{path}", json=body, headers=headers)
        assert answer.status_code == status if status else answer.is_success, answer.text
        await self.cloud.idle()
        return next(iter(answer.json().values())) if answer.content else None

    async def volume(self, name, **wanted):
        """The id of a small one."""
        return (await self.cloud.do(CreateVolume(name, "demo", 1 << 20, "z1", **wanted))).subject

    async def names(self, query):
        return [each["name"] for each in await self("GET", f"/volumes?sort=name:asc&{query}")]


@pytest.fixture
async def cinder(tmp_path):
    async with served_api(tmp_path) as api:
        yield Cinder(api, await api.user())


async def test_lists_are_filtered_counted_and_paged(cinder):
    """The count is that of all pages, and a filter is refused below its microversion."""
    await cinder.volume("db-1", image="debian")
    await cinder("POST", f"/volumes/{await cinder.volume('db-2')}/metadata", {"metadata": {"a": "b"}})
    await cinder.volume("web")
    for query, names in {
        "name=db": [],
        "name~=DB": ["db-1", "db-2"],
        "display_name=web": ["web"],
        "bootable=1": ["db-1"],
        "metadata={'a':'b'}": ["db-2"],
        "glance_metadata={'image_name':'debian'}": ["db-1"],
        "limit=0": [],
    }.items():
        assert await cinder.names(query) == names, query
    assert await cinder.names("name~=db&limit=1&with_count=true") == ["db-1"]
    page = cinder.last.json()
    assert (page["count"], await cinder.names(page["volumes_links"][0]["href"].partition("?")[2])) == (2, ["db-2"])
    for query, version in (
        ("name~=db", "3.33"),
        ("with_count=1", "3.44"),
        ("metadata=[", "3.51"),
        ("color=red", "3.51"),
    ):
        await cinder("GET", f"/volumes?{query}", status=400, version=version)
    await cinder("GET", "/volumes?marker=unknown", status=404)


async def test_an_old_etag_changes_no_metadata(cinder):
    """The second of two writers who have read the same metadata is refused."""
    path = f"/volumes/{await cinder.volume('data')}/metadata"
    await cinder("GET", path)
    condition = {"If-Match": cinder.last.headers["etag"]}
    await cinder("PUT", path, {"metadata": {"by": "first"}}, **condition)
    await cinder("PUT", path, {"metadata": {"by": "second"}}, 412, **condition)
    assert await cinder("GET", path) == {"by": "first"}


async def test_a_read_only_volume_is_attached_read_only(cinder):
    """By a build and later. The flag cannot change meanwhile."""
    ids = [await cinder.volume(name) for name in ("early", "late")]
    for each in ids:
        await cinder("POST", f"/volumes/{each}/action", {"os-update_readonly_flag": {"readonly": True}})
    await cinder.cloud.create("web", volumes=["early"], stopped=True)
    await cinder.cloud.do(AttachVolume("late", "demo", "web", bring=True))
    modes = {vbd["other_config"].get("ringstead-disk"): vbd["mode"] for vbd in cinder.cloud.sim.rows("VBD")}
    assert [modes[each] for each in ids] == ["RO", "RO"]
    await cinder("POST", f"/volumes/{ids[0]}/action", {"os-update_readonly_flag": {"readonly": False}}, 400)


async def test_a_reservation_keeps_a_volume_for_its_server(cinder):
    """No other server gets it, it cannot be deleted, and its real attachment is ended only by Compute."""
    volume = await cinder.volume("data")
    for name in ("web", "other"):
        await cinder.cloud.create(name, zone="z1")
    web, other = [(await cinder.cloud.server(name)).record.id for name in ("web", "other")]
    wanted = {"volume_uuid": volume, "instance_uuid": web}
    refusal = await cinder("POST", "/attachments", {"attachment": wanted | {"connector": {"ip": "192.0.2.1"}}}, 400)
    assert "connector is not supported" in refusal["message"]
    await cinder("POST", "/attachments", {"attachment": wanted})
    assert (await cinder("GET", f"/volumes/{volume}"))["status"] == "reserved"
    await cinder("DELETE", f"/volumes/{volume}", status=400)
    await cinder("POST", f"/attachments/{volume}/action", {"os-complete": None}, 400)
    for server, succeeds in ((other, False), (web, True)):
        path = f"/compute/v2.1/servers/{server}/os-volume_attachments"
        answer = await cinder.client.post(path, json={"volumeAttachment": {"volumeId": volume}})
        assert answer.is_success == succeeds, answer.text
    assert [each["status"] for each in await cinder("GET", f"/attachments?instance_id={web}")] == ["attached"]
    await cinder("DELETE", f"/attachments/{volume}", status=409)


async def test_backups_as_kubernetes_uses_them(cinder):
    """Of a snapshot of an attached volume, found by name, and restored as a larger volume in another zone."""
    volume = await cinder.volume("data", image="debian")
    await cinder.cloud.create("web", volumes=["data"])
    for refused in ({}, {"force": True, "incremental": True}, {"force": True, "container": "mine"}):
        await cinder("POST", "/backups", {"backup": {"volume_id": volume} | refused}, 400)
    snapshot = (await cinder("POST", "/snapshots", {"snapshot": {"volume_id": volume, "force": True}}))["id"]
    wanted = {
        "volume_id": volume,
        "snapshot_id": snapshot,
        "name": "a/b",
        "metadata": {"k": "v"},
        "availability_zone": "z2",
    }
    backup = (await cinder("POST", "/backups", {"backup": wanted}))["id"]
    (found,) = await cinder("GET", "/backups/detail?name=a/b&status=available")
    assert wanted.items() <= found.items()
    made = await cinder("POST", "/volumes", {"volume": {"backup_id": backup, "size": 1, "availability_zone": "z2"}})
    shown = await cinder("GET", f"/volumes/{made['id']}")
    assert (shown["status"], shown["bootable"], shown["availability_zone"]) == ("available", "true", "z2")
    await cinder("POST", f"/backups/{backup}/restore", {"restore": {"volume_id": volume}}, 400)
    assert (await cinder("GET", "/limits"))["absolute"]["totalBackupsUsed"] == 1

    bob = Cinder(cinder.api, await cinder.api.user("other", "bob"))
    await bob("POST", "/volumes", {"volume": {"backup_id": backup}}, 404)
    await bob("POST", f"/backups/{backup}/restore", {"restore": {}}, 404)
    assert await bob("GET", "/backups") == []


async def test_a_failure_leaves_a_message_until_it_is_deleted(cinder):
    """Only its project sees it."""
    cinder.cloud.sim.fault("VDI.create", error=["OPERATION_NOT_ALLOWED", "no"], count=1)
    task = await cinder.cloud.attempt(CreateVolume("data", "demo", 1 << 20, "z1"))
    assert task.state is TaskState.FAILED
    (message,) = await cinder("GET", f"/messages?resource_uuid={task.subject}")
    assert message["user_message"].startswith("create volume: ")
    bob = Cinder(cinder.api, await cinder.api.user("other", "bob"))
    await bob("DELETE", f"/messages/{message['id']}", status=404)
    await cinder("DELETE", f"/messages/{message['id']}")
    assert await cinder("GET", "/messages") == []


async def test_a_type_is_any_storage_until_it_names_a_tag(cinder):
    """No SR has this tag, so volumes of the type then find no place. An extra spec for a missing feature is refused."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    path = f"/types/{(await root('POST', '/types', {'volume_type': {'name': 'fast', 'description': 'NVMe'}}))['id']}"
    wanted = {"volume": {"size": 1, "volume_type": "fast"}}
    await cinder("POST", "/volumes", wanted)
    await root("POST", f"{path}/extra_specs", {"extra_specs": {"multiattach": "<is> True"}}, 400)
    await root("POST", f"{path}/extra_specs", {"extra_specs": {"volume_backend_name": "nvme"}})
    await cinder("POST", "/volumes", wanted, 409)
    assert (await cinder("GET", path))["description"] == "NVMe"
    await root("DELETE", path, status=400)


async def test_a_client_that_does_not_poll_can_use_what_it_has_created(cinder):
    """The CSI driver grows and clones a volume right after its creation, and expects a deleted one to be gone."""
    client, volumes = cinder.client, "/volume/v3/volumes"
    made = (await client.post(volumes, json={"volume": {"size": 1}})).json()["volume"]
    assert made["status"] == "creating"
    assert (await client.get(f"{volumes}/{made['id']}")).json()["volume"]["status"] == "available"
    clone = (await client.post(volumes, json={"volume": {"source_volid": made["id"]}})).json()["volume"]
    await client.delete(f"{volumes}/{made['id']}")
    assert [each["id"] for each in (await client.get(volumes)).json()["volumes"]] == [clone["id"]]


async def test_a_type_keeps_free_extra_specs(cinder):
    """They leave its storage alone, members don't see them, and a refused one creates no type."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    specs = {"volume_backend_name": "nvme", "vendor:tier": "gold", "multiattach": "<is> False"}
    path = f"/types/{(await root('POST', '/types', {'volume_type': {'name': 'fast', 'extra_specs': specs}}))['id']}"
    assert await root("POST", f"{path}/extra_specs", {"extra_specs": {"a": "1"}}) == {"a": "1"}
    await root("PUT", f"{path}/extra_specs/a", {"a": "2"})
    await root("DELETE", f"{path}/extra_specs/vendor:tier")
    assert (await root("GET", path))["extra_specs"] == {
        "volume_backend_name": "nvme",
        "multiattach": "<is> False",
        "a": "2",
    }
    assert (await cinder("GET", path))["extra_specs"] == {"multiattach": "<is> False"}
    for bad in ({"RESKEY:availability_zones": "z1"}, {"a$": "b"}, {"a": 1}, {"a": "x" * 256}):
        await root("POST", "/types", {"volume_type": {"name": "bad", "extra_specs": bad}}, 400)
    await root("GET", "/types/bad", status=404)


async def test_the_quota_of_snapshots_counts_those_of_servers_and_those_under_way(cinder):
    """Two requests for the last snapshot can't both pass."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    assert (await root("PUT", "/os-quota-sets/demo", {"quota_set": {"snapshots": 2}}))["snapshots"] == 2
    first, second = await cinder.volume("first"), await cinder.volume("second")
    await cinder.cloud.create("web", zone="z1")
    await cinder.cloud.do(SnapshotServer("web", "demo", "one"))
    with pytest.raises(QuotaExceeded):
        await cinder.cloud.controller.request(
            lambda t: [snapshot_volume(t, key, "demo", "s") for key in (first, second)]
        )
    await cinder("POST", "/snapshots", {"snapshot": {"volume_id": first}})
    await cinder("POST", "/snapshots", {"snapshot": {"volume_id": second}}, 413)
    with pytest.raises(ServiceError, match="quota of 2 snapshots"):
        await cinder.cloud.do(SnapshotServer("web", "demo", "two"))
    assert (await cinder("GET", "/limits"))["absolute"]["totalSnapshotsUsed"] == 2
    await root("DELETE", "/os-quota-sets/demo")
    await cinder("POST", "/snapshots", {"snapshot": {"volume_id": second}})


async def test_the_quota_of_backups_is_that_of_bytes_in_the_store(cinder):
    """A project that has used it up gets 413, and can still delete."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    wanted = {"backup": {"volume_id": await cinder.volume("data")}}
    backup = (await cinder("POST", "/backups", wanted))["id"]
    limits = await root("PUT", "/os-quota-sets/demo", {"quota_set": {"backup_gigabytes": 0}})
    assert (limits["backup_gigabytes"], limits["backups"]) == (0, -1)
    found = (await cinder("GET", "/limits"))["absolute"]
    assert (found["maxTotalBackupGigabytes"], found["totalBackupGigabytesUsed"]) == (0, 1)
    await cinder("POST", "/backups", wanted, 413)
    await cinder("DELETE", f"/backups/{backup}")
    await root("DELETE", "/os-quota-sets/demo")
    await cinder("POST", "/backups", wanted)


async def test_a_restore_brings_back_the_metadata(cinder):
    """They replace those of an existing volume, and join those of a request for a new one."""
    source, target = await cinder.volume("source"), (await cinder("POST", "/volumes", {"volume": {"size": 1}}))["id"]
    await cinder("POST", f"/volumes/{source}/metadata", {"metadata": {"a": "saved"}})
    backup = (await cinder("POST", "/backups", {"backup": {"volume_id": source}}))["id"]
    await cinder("POST", f"/backups/{backup}/restore", {"restore": {"volume_id": target}})
    assert await cinder("GET", f"/volumes/{target}/metadata") == {"a": "saved"}
    new = await cinder("POST", "/volumes", {"volume": {"backup_id": backup, "metadata": {"b": "asked"}}})
    assert new["metadata"] == {"a": "saved", "b": "asked"}


async def test_the_host_of_a_volume_has_cinders_three_parts(cinder):
    """Clients split it as HOST@BACKEND#POOL."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    host = (await root("GET", f"/volumes/{await cinder.volume('data')}"))["os-vol-host-attr:host"]
    assert re.fullmatch(r"p1@z1#[\w-]+", host)
    for name in ("p1", "p1@z1"):
        assert [each["host"] for each in await root("GET", f"/os-services?host={name}")] == ["p1@z1"]
        assert (await root("GET", f"/os-hosts/{name}"))[0]["resource"]["volume_count"] == "1"


async def test_a_new_type_needs_no_migration_policy_if_nothing_moves(cinder):
    """One that the volume's storage lacks is refused at once, and the volume keeps its type."""
    root = Cinder(cinder.api, await cinder.api.user(name="root", admin=True))
    await root("POST", "/types", {"volume_type": {"name": "any"}})
    await root("POST", "/types", {"volume_type": {"name": "fast", "extra_specs": {"volume_backend_name": "nvme"}}})
    path = f"/volumes/{await cinder.volume('data')}"
    for wanted, status, result in (
        ({"new_type": "any"}, 202, "any"),
        ({"new_type": "fast", "migration_policy": "never"}, 400, "any"),
        ({"new_type": "__DEFAULT__", "migration_policy": "sometimes"}, 400, "any"),
        ({"new_type": "__DEFAULT__", "migration_policy": "never"}, 202, "__DEFAULT__"),
    ):
        await cinder("POST", f"{path}/action", {"os-retype": wanted}, status)
        assert (await cinder("GET", path))["volume_type"] == result


async def test_growing_beyond_the_quota_is_413_however_late_it_is_found(cinder, monkeypatch):
    """A busy controller claims the bytes after the request has stopped waiting for that."""

    async def stop_waiting(*_):
        pass

    path = f"/volumes/{await cinder.volume('data')}/action"
    await cinder.cloud.ask(SetQuota("demo", disk_bytes=1 << 30))
    await cinder("POST", path, {"os-extend": {"new_size": 2}}, 413)
    monkeypatch.setattr("scheduler.service.volume.volumes.await_claim", stop_waiting)
    await cinder("POST", path, {"os-extend": {"new_size": 2}}, 413)


async def test_time_stamps_follow_changes(cinder):
    """A request and a task each move a volume's `updated_at`, and its attachment has its own time."""
    volume_id = await cinder.volume("data")
    made = await cinder("GET", f"/volumes/{volume_id}")
    renamed = await cinder("PUT", f"/volumes/{volume_id}", {"volume": {"name": "logs"}})
    await cinder.cloud.create("web", zone="z1")
    await cinder.cloud.do(AttachVolume(volume_id, "demo", "web", bring=True))
    used = await cinder("GET", f"/volumes/{volume_id}")
    assert made["created_at"] <= made["updated_at"] < renamed["updated_at"] < used["attachments"][0]["attached_at"]
    assert used["attachments"][0]["attached_at"] <= used["updated_at"]

"""Ironic's API, where it differs from Ironic or must hold more. `python -m tests.ironic` runs its own clients."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import uuid
from dataclasses import dataclass, field

import httpx
import pytest
from sqlalchemy import select

from proxy.identity.users import is_name
from ringstead.api.baremetal.patches import changed_by
from ringstead.api.core.errors import ApiError
from scheduler.formats.installer_protocol import Inventory
from scheduler.metal.machines import login_of
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.infrastructure.machines import Hardware, MachineRecord, MachineState
from scheduler.requests.machines import DeployMachine, UndeployMachine
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import CreatePort
from scheduler.sql.metadata import METADATA
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_image import DISK, IMAGES, queue
from tests.ringstead.api.test_image_import import allow, mirror, outcome

pytestmark = pytest.mark.slow

IPMI = {"ipmi_address": "127.0.0.1", "ipmi_username": "admin", "ipmi_password": "only-the-bmc-knows"}
READY = {"driver": "manual-management", "properties": {"root_device": {"serial": "S1"}}}


@dataclass
class Ironic:
    """An administrator's client. `work` has the requests that would write to a real machine; they go no further."""

    api: ServedApi
    client: httpx.AsyncClient
    work: list = field(default_factory=list)

    async def send(self, method: str, path: str, body: object = None, status: int = 200):
        """The answer's JSON, or the message of an error."""
        answer = await self.client.request(method, f"/baremetal/v1/{path}", json=body)
        assert answer.status_code == status, answer.text
        if answer.is_error:
            return json.loads(answer.json()["error_message"])["faultstring"]
        return answer.json() if answer.content else None

    async def node(self, name: str, state: MachineState = MachineState.AVAILABLE, **fields) -> str:
        made = await self.send("POST", "nodes", {"name": name, "driver": "fake-hardware", **fields}, 201)
        await self.change(made["uuid"], state=state)
        return made["uuid"]

    async def change(self, machine_id: str, **columns) -> None:
        await self.api.cloud.controller.read(lambda each: store.change(each, MachineRecord, machine_id, **columns))

    async def patch(self, node: str, values: dict, status: int = 200):
        patch = [{"op": "add", "path": f"/{path}", "value": value} for path, value in values.items()]
        return await self.send("PATCH", f"nodes/{node}", patch, status)

    async def provision(self, node: str, target: str, status: int = 202, **more):
        return await self.send("PUT", f"nodes/{node}/states/provision", {"target": target, **more}, status)

    async def login(self, machine_id: str):
        secrets = self.api.cloud.service._parts[2]
        return await self.api.cloud.controller.read(
            lambda c: login_of(c, secrets, store.get(c, MachineRecord, machine_id))
        )


@pytest.fixture
async def ironic(tmp_path, monkeypatch):
    """At the newest microversion."""
    async with served_api(tmp_path) as api:
        made, ask = Ironic(api, await api.user(name="root", admin=True)), api.cloud.service.ask
        made.client.headers["X-OpenStack-Ironic-API-Version"] = "latest"

        async def keep_work(caller, request, **more):
            is_work = isinstance(request, DeployMachine | UndeployMachine)
            return made.work.append(request) if is_work else await ask(caller, request, **more)

        monkeypatch.setattr(api.cloud.service, "ask", keep_work)
        yield made


async def test_a_login_may_come_in_pieces_and_its_password_stays_sealed(ironic):
    """The BMC exists once its keys are complete and is never another machine's; a new address gets no old password."""
    node = await ironic.node("m1", driver="ipmi")
    for key in reversed(IPMI):
        assert await ironic.login(node) is None
        assert key in (await ironic.send("GET", "nodes/m1/validate"))["power"]["reason"]
        assert key in await ironic.provision("m1", "manage", 400)
        shown = await ironic.patch("m1", {f"driver_info/{key}": IPMI[key]})
    assert shown["driver_info"] == IPMI | {"ipmi_password": "******"}
    assert "one BMC password" in await ironic.patch("m1", {"driver_info/redfish_password": "other"}, 400)
    assert "ipmi_target_address" in await ironic.patch("m1", {"driver_info/ipmi_target_address": "0x20"}, 400)
    assert "another machine" in await ironic.send("POST", "nodes", {"driver": "ipmi", "driver_info": IPMI}, 400)
    redfish = {"address": "https://[::1]:8443", "username": "root", "password": "******", "verify_ca": False}
    shown = await ironic.patch(
        "m1", {"driver": "redfish"} | {f"driver_info/redfish_{k}": v for k, v in redfish.items()}
    )
    assert await ironic.login(node) is None
    assert "lacks redfish_password" in await ironic.provision("m1", "manage", 400)
    await ironic.patch("m1", {"driver_info/redfish_password": IPMI["ipmi_password"]})
    await ironic.patch("m1", {"driver_info/redfish_system_id": "/redfish/v1/Systems/1"})
    login = await ironic.login(node)
    assert (login.address.host, login.password, login.verify) == ("::1", IPMI["ipmi_password"], "off")
    assert shown["power_interface"] == "redfish"
    rows = await ironic.api.cloud.controller.read(
        lambda c: [c.execute(select(t)).all() for t in METADATA.tables.values()]
    )
    assert IPMI["ipmi_password"] not in repr(rows)
    await ironic.send("PATCH", "nodes/m1", [{"op": "remove", "path": "/driver_info"}])
    assert await ironic.login(node) is None
    assert len((await ironic.send("GET", "nodes"))["nodes"]) == 1


async def test_a_refused_patch_changes_nothing(ironic):
    """Each refusal names its cause."""
    instance, deep = str(uuid.uuid4()), json.loads("[" * 40 + "]" * 40)
    await ironic.node("other", instance_uuid=instance)
    await ironic.node("m1", **READY)
    before = await ironic.send("GET", "nodes/m1")
    for path, value, status, words in (
        ("name", "other", 409, "already"),
        ("name", "detail", 400, "name may have"),
        ("instance_uuid", instance, 409, "has machine other"),
        ("chassis_uuid", instance, 400, "no chassis"),
        ("driver", "idrac", 400, "idrac"),
        ("deploy_interface", "fake", 400, "must be direct"),
        ("automated_clean", False, 400, "always erased"),
        ("provision_state", "active", 400, "cannot be set"),
        ("shard", "a", 400, "no field 'shard'"),
        ("instance_info/configdrive", "x", 400, "in the clear"),
        ("extra", "text", 400, "JSON object"),
        ("extra/deep", deep, 400, "nested"),
        ("extra/large", "x" * 70_000, 400, "64 KiB"),
    ):
        assert words in await ironic.patch("m1", {"description": "new", path: value}, status)
    assert await ironic.send("GET", "nodes/m1") == before
    assert "reserved" in await ironic.patch("other", {"instance_uuid": str(uuid.uuid4())}, 409)
    assert "reserved" in await ironic.send("DELETE", "nodes/other", status=409)


def test_json_patch_reaches_into_lists_and_escaped_keys():
    """A step that finds no place is refused."""
    document = {"extra": {"a/b": [1, 2]}, "name": "m1"}
    steps = [
        {"op": "add", "path": "/extra/a~1b/-", "value": 3},
        {"op": "remove", "path": "/extra/a~1b/0"},
        {"op": "replace", "path": "/extra/a~1b/0", "value": None},
    ]
    assert changed_by(steps, document) == {"extra": {"a/b": [None, 3]}}
    for verb, path in (("replace", "/extra/x"), ("add", "/extra/a~1b/3"), ("add", "/name/0"), ("move", "/name")):
        with pytest.raises(ApiError):
            changed_by([{"op": verb, "path": path, "value": 1}], document)


@pytest.mark.parametrize("path", ["/l/-", "/l/2", "/l/01", "/l/-1", "/l/-/a", "/l/1/0", "/l/x", "/none/a"])
@pytest.mark.parametrize("verb", ["replace", "remove"])
def test_json_patch_says_the_same_of_every_missing_place(verb, path):
    """The library has several errors for this, with its own words."""
    with pytest.raises(ApiError, match=f"cannot {verb} {path}: it, or what should hold it, does not exist"):
        changed_by([{"op": verb, "path": path, "value": 1}], {"l": [{}, "text"], "none": None})


def test_json_patch_takes_a_bare_tilde_and_replaces_an_absent_field():
    """The library alone would refuse both."""
    steps = [{"op": "add", "path": "/extra/a~b", "value": 1}, {"op": "replace", "path": "/owner", "value": "me"}]
    assert changed_by(steps, {"extra": {}}) == {"extra": {"a~b": 1}, "owner": "me"}


async def test_lists_are_filtered_sorted_and_paged(ironic):
    """Inspected properties show until a client sets its own, and a field needs its microversion."""
    for name in "bca":
        node = await ironic.node(name, resource_class="big" if name != "c" else None)
    names, path = [], "nodes?limit=1&sort_key=name&resource_class=big&fields=name"
    while path:
        page = await ironic.send("GET", path)
        names, path = names + [each["name"] for each in page["nodes"]], page.get("next", "").partition("/v1/")[2]
    assert names == ["a", "b"]
    assert "shard" in await ironic.send("GET", "nodes?shard=1", status=400)
    for count in (2, 4):
        await ironic.change(node, hardware=Hardware(inventory=Inventory(architecture="x86_64", cpu_count=count)))
        shown = await ironic.patch("a", {"properties/memory_mb": 5})
        assert shown["properties"] == {"cpu_arch": "x86_64", "cpus": count, "memory_mb": 5}
    ironic.client.headers["X-OpenStack-Ironic-API-Version"] = "1.20"
    assert "1.21" in await ironic.patch("a", {"resource_class": "small"}, 406)


async def test_only_a_disk_that_is_named_by_serial_is_written(ironic):
    """Other hints are refused, `clean` erases only that disk, and `deleted` names none."""
    node = await ironic.node("m1", driver="manual-management", instance_info={"image_source": "debian"})
    for hints in ({}, {"name": "/dev/sda"}, {"serial": "S1", "size": 100}):
        await ironic.patch("m1", {"properties/root_device": hints})
        verdict = (await ironic.send("GET", "nodes/m1/validate"))["deploy"]
        assert verdict == {"result": False, "reason": await ironic.provision("m1", "active", 400)}
        assert "properties.root_device" in verdict["reason"]
    await ironic.patch("m1", {"properties/root_device": {"serial": "S1"}})
    await ironic.provision("m1", "active")
    assert ironic.work.pop().disk == "S1"
    await ironic.change(node, state=MachineState.DEPLOYED, disks=("S2",))
    assert "erases nothing" in await ironic.patch("m1", {"driver": "fake-hardware"}, 400)
    await ironic.provision("m1", "deleted")
    assert (await ironic.send("GET", "nodes/m1"))["instance_info"] == {}
    await ironic.change(node, state=MachineState.MANAGEABLE)
    steps = [{"interface": "deploy", "step": "erase_devices_metadata"}]
    assert "disk S2" in await ironic.provision("m1", "clean", 400, clean_steps=steps)
    await ironic.change(node, disks=())
    assert "step must be" in await ironic.provision("m1", "clean", 400, clean_steps=[{"step": "factory_reset"}])
    await ironic.provision("m1", "clean", clean_steps=steps)
    await ironic.change(node, state=MachineState.NODE, node="n1")
    for target in ("deleted", "rebuild"):
        assert "node of the cluster" in await ironic.provision("m1", target, 400)
    assert "is a node" in await ironic.patch("m1", {"driver": "ipmi"}, 400)
    assert ironic.work == [UndeployMachine(node), UndeployMachine(node, ("S1",), is_quick=True, provide=False)]


async def test_the_config_drive_and_the_vif_reach_the_deployment(ironic):
    """A VIF serves one machine, and a file system is unpacked only up to its limit."""
    await ironic.api.cloud.ask(CreateNetwork("lan", "demo", NewNetwork(vlan=7), NewSubnet("10.0.0.0/24")))
    await ironic.api.cloud.idle()
    vif = (await ironic.api.cloud.ask(CreatePort("", "demo", "lan"))).id
    for number, status in ((1, 204), (2, 409)):
        node = await ironic.node(f"m{number}", **READY, instance_info={"image_source": "debian"})
        await ironic.send("POST", "ports", {"node_uuid": node, "address": f"52:54:00:00:00:0{number}"}, 201)
        await ironic.send("POST", f"nodes/{node}/vifs", {"id": vif}, status)
    drive = {"meta_data": {"public_keys": {"0": "k" * 700}, "name": "web"}, "user_data": {"a": 1}}
    await ironic.provision("m1", "active", configdrive=drive)
    sent = ironic.work.pop()
    assert (sent.port, sent.ssh_keys, sent.hostname, sent.user_data) == (vif, ("k" * 700,), "web", b'{"a": 1}')
    for content, status in ((bytes(5 << 20), 400), (b"iso", 202)):
        await ironic.provision("m1", "active", status, configdrive=base64.b64encode(gzip.compress(content)).decode())
    assert [each.config_drive for each in ironic.work] == [b"iso"]
    for wrong in ("http://127.0.0.1/drive", "aXNv", 7, {"vendor_data": {"a": 1}}):
        assert "configdrive" in await ironic.provision("m1", "active", 400, configdrive=wrong)


async def test_a_url_is_imported_once_and_only_with_its_checksum(ironic):
    """A refused URL leaves no image, and another project's image is not found by its name."""

    async def deploy(source: str, checksum: str = "", status: int = 202):
        await ironic.patch("m1", {"instance_info": {"image_source": source, "image_checksum": checksum}})
        refusal = await ironic.provision("m1", "active", status)
        return refusal or await outcome(ironic.client, f"{IMAGES}/{ironic.work.pop().image}")

    await ironic.node("m1", **READY)
    other = await ironic.api.user("other")
    for name in ("theirs", "0badc0de-0000-4000-8000-000000000000"):
        await queue(other, name)
        assert f"no image '{name}'" in await deploy(name, status=400)
    with mirror() as server:
        url, checksum = f"{server.url}/disk.raw", hashlib.sha256(DISK).hexdigest()
        assert "image_import_allow" in await deploy(url, checksum, 400)
        assert "disk.raw" not in (await ironic.client.get(IMAGES)).text
        allow(ironic.api, server.url)
        assert "hexadecimal" in await deploy(url, f"{server.url}/SHA256SUMS", 400)
        first = await deploy(url, checksum)
        assert (first["status"], first["owner"]) == ("active", "bare metal")
        assert not is_name(first["owner"])
        assert (await deploy(url, checksum.upper()), len(server.asked)) == (first, 1)
        wrong = await deploy(url, "0" * 32)
        assert wrong["status"] == "queued"
        assert f"its checksum is {hashlib.md5(DISK).hexdigest()}" in repr(wrong)

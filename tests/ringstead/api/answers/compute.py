"""The tour of Compute. Servers are costly, so one lasts for all microversions."""

from unittest.mock import patch

import trio

from ringstead.api.compute.api import API
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.network.networks import Protection
from scheduler.records.types import TaskRecord
from scheduler.requests.images import CreateFlavor
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.volumes import CreateVolume
from scheduler.tasks.tools import LostLease
from tests.ringstead.api.answers.compute_answers import ANSWERS, CLOUD, MIGRATIONS, PARTS, PROXIES, SERVER_PATH, SERVERS
from tests.ringstead.api.answers.tour import Reference, Tour
from tests.ringstead.api.test_network import Neutron
from tests.ringstead.api.test_serial_console import EchoPorts

FLAVOR = "/v2.1/flavors/{flavor}"
NEW_SERVER = {"name": "web", "flavorRef": "small", "imageRef": "debian", "availability_zone": "z1"}
TRAIT = "trait:CUSTOM_FAST"


async def read(t: Tour, *paths: str, admin: bool = False) -> None:
    for path in paths:
        await t.call(f"GET {path}", admin=admin)


async def create(t: Tour, path: str, noun: str, *, admin: bool = False, **fields) -> None:
    if made := await t.call(f"POST {path}", {noun: fields}, admin=admin):
        t.ids[noun] = made[noun].get("id", fields.get("name"))


async def act(t: Tour, name: str, arguments=None, *, admin: bool = False):
    answer = await t.call(f"POST {SERVER_PATH}/action {name}", {name: arguments}, admin=admin)
    await t.settle()
    return answer


async def metadata(t: Tour, path: str) -> None:
    t.ids["key"] = "k"
    for method in ("PUT", "POST"):
        await t.call(f"{method} {path}/metadata", {"metadata": {method: "v"}})
    await t.call(f"PUT {path}/metadata/{{key:path}}", {"meta": {"k": "v"}})
    await read(t, f"{path}/metadata", f"{path}/metadata/{{key:path}}")
    await t.call(f"DELETE {path}/metadata/{{key:path}}")


async def flavors(t: Tour) -> None:
    private = {"os-flavor-access:is_public": False}
    await create(t, "/v2.1/flavors", "flavor", admin=True, name="own", ram=256, vcpus=1, disk=1, **private)
    t.ids["key"] = TRAIT
    await t.call(f"POST {FLAVOR}/action", {"addTenantAccess": {"tenant": "demo"}}, admin=True)
    await t.call(f"PUT {FLAVOR}", {"flavor": {"description": "ours"}}, admin=True)
    await t.call(f"POST {FLAVOR}/os-extra_specs", {"extra_specs": {TRAIT: "required"}}, admin=True)
    await t.call(f"PUT {FLAVOR}/os-extra_specs/{{key}}", {TRAIT: "forbidden"}, admin=True)
    await read(t, "/v2.1/flavors", "/v2.1/flavors/detail", FLAVOR)
    await read(t, f"{FLAVOR}/os-extra_specs", f"{FLAVOR}/os-extra_specs/{{key}}")
    await read(t, f"{FLAVOR}/os-flavor-access", admin=True)
    await t.call(f"DELETE {FLAVOR}/os-extra_specs/{{key}}", admin=True)
    await t.call(f"DELETE {FLAVOR}", admin=True)


async def furnish(t: Tour) -> None:
    """What stays for all microversions: a server with a volume, a key pair and a server group, and two networks."""
    cloud, wanted = t.api.cloud, NewNetwork(vlan=7, protection=Protection.SECURITY_GROUPS)
    network = await cloud.ask(CreateNetwork("private", "demo", wanted, NewSubnet("10.7.0.0/24")))
    await cloud.do(CreateNetwork("public", "ops", NewNetwork(vlan=8, external=True), NewSubnet("192.0.2.0/24")))
    await cloud.ask(CreateFlavor("medium", 320, 1, 8 << 20))
    await t.settle()
    t.ids |= {"network": network.record.id, "label": "private", "project": "demo", "alias": "os-keypairs", "tag": "b"}
    await create(t, "/v2.1/os-keypairs", "keypair", name="mine")
    await create(t, "/v2.1/os-server-groups", "server_group", name="apart", policies=["anti-affinity"])
    server = NEW_SERVER | {"key_name": "mine", "user_data": "IyEvYmluL3NoCg=="}
    made = await t.call(
        "POST /v2.1/servers", {"server": server, "os:scheduler_hints": {"group": t.ids["server_group"]}}
    )
    t.ids |= {"server": made["server"]["id"], "request": t.last.headers["x-openstack-request-id"]}
    await t.settle()
    t.ids["volume"] = (await cloud.ask(CreateVolume("data", "demo", 8 << 20, near=t.ids["server"]))).volume.record.id
    await t.settle()
    await attach(t)


async def attach(t: Tour) -> None:
    await t.call(f"POST {SERVER_PATH}/os-volume_attachments", {"volumeAttachment": {"volumeId": t.ids["volume"]}})
    nic = await t.call(f"POST {SERVER_PATH}/os-interface", {"interfaceAttachment": {"net_id": t.ids["network"]}})
    t.ids["port"] = nic["interfaceAttachment"]["port_id"]


async def server(t: Tour) -> None:
    path = SERVER_PATH
    await t.call(f"PUT {path}/tags", {"tags": ["a"]})
    await t.call(f"PUT {path}/tags/{{tag}}")
    for admin in (False, True):
        await t.call(f"PUT {path}", {"server": {"accessIPv4": "192.0.2.7"}}, admin=admin)
        await read(t, "/v2.1/servers/detail", path, f"{path}/os-instance-actions/{{request}}", admin=admin)
    below = ("ips", "ips/{label}", "tags", "tags/{tag}", "diagnostics", "topology", "os-server-password")
    below += ("os-security-groups", "os-instance-actions", "os-interface", "os-interface/{port}")
    below += ("os-volume_attachments", "os-volume_attachments/{volume}")
    await read(t, "/v2.1/servers", *(f"{path}/{each}" for each in below))
    await t.call(f"PUT {path}/os-volume_attachments/{{volume}}", {"volumeAttachment": {"volumeId": t.ids["volume"]}})
    await t.call(f"POST {path}/remote-consoles", {"remote_console": {"protocol": "vnc", "type": "novnc"}})
    for each in ("tags/{tag}", "tags"):
        await t.call(f"DELETE {path}/{each}")
    if t.due(f"POST {path}/os-volume_attachments", f"POST {path}/os-interface"):
        await t.call(f"DELETE {path}/os-interface/{{port}}")
        await t.call(f"DELETE {path}/os-volume_attachments/{{volume}}")
        await attach(t)
    if t.due(f"POST {path}/action createImage"):
        await act(t, "createImage", {"name": "saved"})


async def rebuild(t: Tour) -> None:
    if t.due(f"POST {SERVER_PATH}/action rebuild"):
        await act(t, "rebuild", {"imageRef": "debian"}, admin=t.minor % 2 == 1)


async def short_life(t: Tour) -> None:
    """The actions whose answers never change, with two more servers."""
    lasting = t.ids["server"]
    await metadata(t, SERVER_PATH)
    await t.call(f"DELETE {SERVER_PATH}/os-server-password")
    await act(t, "os-getVNCConsole", {"type": "novnc"})
    with patch.object(
        t.api.cloud.controller.tools.pools.hypervisor("p1"), "serial_ports", EchoPorts(None), create=True
    ):
        await act(t, "os-getConsoleOutput", {"length": 2})
        await act(t, "os-getSerialConsole", {"type": "serial"})
        await t.call(
            f"POST {SERVER_PATH}/remote-consoles", {"remote_console": {"protocol": "serial", "type": "serial"}}
        )
    await create(t, "/v2.1/servers", "server", **NEW_SERVER)
    await read(t, SERVER_PATH, admin=True)
    await t.settle()
    for name in ("removeSecurityGroup", "addSecurityGroup"):
        await act(t, name, {"name": "default"})
    for name in ("lock", "unlock", "pause", "unpause", "suspend", "resume", "rescue", "unrescue", "shelve"):
        await act(t, name)
    for name in ("shelveOffload", "unshelve", "os-stop"):
        await act(t, name)
    for name in ("revertResize", "confirmResize"):
        await act(t, "resize", {"flavorRef": "medium"})
        await act(t, name)
    await act(t, "os-start")
    await act(t, "reboot", {"type": "HARD"})
    await act(t, "os-resetState", {"state": "active"}, admin=True)
    await act(t, "migrate", admin=True)
    await act(t, "forceDelete")
    await create(t, "/v2.1/servers", "server", **NEW_SERVER)
    await t.call(f"DELETE {SERVER_PATH}")
    await t.settle()
    t.ids["server"] = lasting


async def migration(t: Tour) -> None:
    """The pool is held at the start of the move, which is then aborted or let go."""
    hypervisor = t.api.cloud.controller.tools.pools.hypervisor("p1")
    began, go_on, migrate = trio.Event(), trio.Event(), type(hypervisor).migrate
    one = f"{SERVER_PATH}/migrations/{{migration}}"

    async def held(*arguments, **more):
        began.set()
        await go_on.wait()
        if t.has(f"DELETE {one}"):
            raise LostLease("the move was aborted")
        return await migrate(*arguments, **more)

    with patch.object(type(hypervisor), "migrate", held):
        await t.call(f"POST {SERVER_PATH}/action os-migrateLive", {"os-migrateLive": {"host": None}}, admin=True)
        with trio.fail_after(120):
            await began.wait()
        listed = await t.call("GET /v2.1/os-migrations", admin=True)
        t.ids["migration"] = max(each["id"] for each in listed["migrations"])
        await read(t, f"{SERVER_PATH}/migrations", one, admin=True)
        await t.call(f"POST {one}/action", {"force_complete": None}, admin=True)
        await t.call(f"DELETE {one}", admin=True)
        go_on.set()
        if t.has(f"DELETE {one}"):  # the way back begins when the lease ends, which is ten minutes here
            await t.api.cloud.controller.request(
                lambda transaction: store.change(
                    transaction.connection, TaskRecord, t.ids["migration"], lease_until_s=0.0
                )
            )
        await t.settle()


async def keys_and_groups(t: Tour) -> None:
    pair, group = "/v2.1/os-keypairs/{keypair}", "/v2.1/os-server-groups/{server_group}"
    await create(t, "/v2.1/os-keypairs", "keypair", name="another")
    policy = {"policy": "affinity"} if t.minor >= 64 else {"policies": ["affinity"]}
    await create(t, "/v2.1/os-server-groups", "server_group", name="near", **policy)
    await read(t, "/v2.1/os-keypairs", pair, "/v2.1/os-server-groups", group)
    await t.call(f"DELETE {pair}")
    await t.call(f"DELETE {group}")


async def cloud(t: Tour) -> None:
    quotas, aggregate = "/v2.1/os-quota-sets/{project}", "/v2.1/os-aggregates/{aggregate}"
    await read(t, "/", "/v2", "/v2.1", "/v2.1/extensions", "/v2.1/extensions/{alias}", "/v2.1/limits")
    await t.call(f"PUT {quotas}", {"quota_set": {"cores": 8}}, admin=True)
    await read(t, quotas, f"{quotas}/defaults", f"{quotas}/detail", "/v2.1/os-availability-zone")
    await t.call(f"DELETE {quotas}", admin=True)
    await t.call("GET /v2.1/os-simple-tenant-usage", admin=True, params={"detailed": "1"})
    await read(t, "/v2.1/os-simple-tenant-usage/{project}")
    host = (await t.call("GET /v2.1/os-hypervisors", admin=True))["hypervisors"][0]
    name = t.ids["host"] = host["hypervisor_hostname"]
    await read(t, "/v2.1/os-hypervisors/{host}/search", "/v2.1/os-hypervisors/{host}/servers", admin=True)
    t.ids |= {"host": host["id"], "service": host["id"] if t.minor >= 53 else "enable"}
    await read(t, *(f"/v2.1/os-hypervisors/{each}" for each in ("detail", "statistics", "{host}")), admin=True)
    await read(t, "/v2.1/os-hypervisors/{host}/uptime", "/v2.1/os-availability-zone/detail", admin=True)
    enable = {"status": "enabled"} if t.minor >= 53 else {"host": name, "binary": "nova-compute"}
    await t.call("PUT /v2.1/os-services/{service}", enable, admin=True)
    await create(t, "/v2.1/os-aggregates", "aggregate", admin=True, name="fast")
    await t.call(f"PUT {aggregate}", {"aggregate": {"name": "faster"}}, admin=True)
    await t.call(f"POST {aggregate}/action", {"add_host": {"host": name}}, admin=True)
    await read(t, "/v2.1/os-services", "/v2.1/os-aggregates", aggregate, admin=True)
    await t.call(f"POST {aggregate}/action", {"remove_host": {"host": name}}, admin=True)
    await t.call(f"DELETE {aggregate}", admin=True)


async def proxies(t: Tour) -> None:
    image, group = "/v2.1/images/{image}", "/v2.1/os-security-groups/{security_group}"
    floating = "/v2.1/os-floating-ips/{floatingip}"
    t.ids["image"] = (await t.alice.post("/image/v2/images", json={"name": "own"})).json()["id"]
    await read(t, "/v2.1/images", "/v2.1/images/detail", image)
    await metadata(t, image)
    await create(t, "/v2.1/os-security-groups", "security_group", name="web", description="")
    await t.call(f"PUT {group}", {"security_group": {"name": "www", "description": "public"}})
    for remote in ({"cidr": "192.0.2.0/24"}, {"group_id": t.ids.get("security_group")}):
        rule = {"parent_group_id": t.ids.get("security_group"), "ip_protocol": "tcp", "from_port": 80, "to_port": 80}
        await create(t, "/v2.1/os-security-group-rules", "security_group_rule", **rule, **remote)
    await read(t, "/v2.1/os-security-groups", group)
    if made := await t.call("POST /v2.1/os-floating-ips", {"pool": "public"}):
        t.ids["floatingip"] = made["floating_ip"]["id"]
    await read(t, "/v2.1/os-networks", "/v2.1/os-networks/{network}", "/v2.1/os-floating-ip-pools")
    await read(t, "/v2.1/os-tenant-networks", "/v2.1/os-tenant-networks/{network}", "/v2.1/os-floating-ips", floating)
    for path in (image, "/v2.1/os-security-group-rules/{security_group_rule}", group, floating):
        await t.call(f"DELETE {path}")


async def floating_ip(t: Tour) -> None:
    """Only the lowest microversion that is due has these actions, so one router is made."""
    add, address = f"POST {SERVER_PATH}/action addFloatingIp", {"address": "192.0.2.99"}
    if not t.due(add):
        return
    if t.has(add):
        t.api.cloud.controller.self_service = SelfService(router_image="debian")
        neutron = Neutron(t.alice)
        found = {each["name"]: each for each in (await t.alice.get("/network/v2.0/networks")).json()["networks"]}
        router = await neutron.create("router", external_gateway_info={"network_id": found["public"]["id"]})
        await t.settle()
        inside = {"subnet_id": found["private"]["subnets"][0]}
        (
            await t.alice.put(f"/network/v2.0/routers/{router['id']}/add_router_interface", json=inside)
        ).raise_for_status()
        address = {"address": (await t.call("POST /v2.1/os-floating-ips", {"pool": "public"}))["floating_ip"]["ip"]}
    for name in ("addFloatingIp", "removeFloatingIp"):
        await act(t, name, address)


async def tour(t: Tour) -> None:
    if not t.ids:
        await furnish(t)
    parts = ((SERVERS, server), (PARTS, flavors), (PARTS, keys_and_groups), (CLOUD, cloud), (PROXIES, proxies))
    actions = ((MIGRATIONS, migration), ((), short_life), (SERVERS, rebuild), (SERVERS, floating_ip))
    for routes, part in (*parts, *actions):
        if t.due(*routes):
            await part(t)


REFERENCE = Reference(
    API,
    ANSWERS,
    tour,
    error={str: {"code": int, "message": str}},
    same_as=lambda path: path.removesuffix("/"),
    one_cloud=True,
)

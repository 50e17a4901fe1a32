"""Every route of every OpenStack API, called by the three roles of two projects.

The cases are generated from the route tables, so a new route is covered without a line here. The project `red` owns one of
everything, and each path is filled with red's IDs.
"""

from __future__ import annotations

import re
from itertools import product

import pytest

from proxy.identity.users import ProjectRole
from ringstead.api.app import OPENSTACK_APIS
from ringstead.api.core.routes import Rule
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.records import store
from scheduler.records.network.networks import Direction
from scheduler.records.network.qos import BandwidthLimitRecord, QosPolicyRecord
from scheduler.requests.networks import CreateProjectNetwork
from tests.ringstead.api.support import served_api
from tests.scheduler.served import IMAGE
from tests.support.balancers import allow_balancers
from tests.support.resources import samples

pytestmark = pytest.mark.slow

ROUTES = [(route.method, f"/{api.name}{route.path}", route.rule) for api in OPENSTACK_APIS for route in api.routes]
ENDED = {f"/{api.name}{route.path}": route.until for api in OPENSTACK_APIS for route in api.routes if route.until}
ROLES = ("reader", "member", "admin")
PARAMETER = re.compile(r"{(\w+)(?::path)?}")
SECRET = "only-red-knows"
COMPUTE, VOLUME, NETWORK, USER = "/compute/v2.1", "/volume/v3", "/network/v2.0", "/identity/v3/users/red:member"
BALANCER = "/balancer/v2/lbaas"
RENAME = {"name": "taken"}
BODIES = {
    r"servers/{server}/action$": {"os-stop": None},
    r"volumes/{volume}/action$": {"os-extend": {"new_size": 2}},
    r"/tags$": {"tags": []},
    r"/metadata$": {"metadata": {}},
    r"/images/{image}$": [],
    r"/members$": {"members": []},
    **{rf"/{{{noun}}}$": {noun: RENAME} for noun in ("loadbalancer", "listener", "pool", "member", "healthmonitor")},
    r"/{floatingip}$": {"floatingip": {"port_id": None}},
    **{
        rf"/{{{noun}}}$": {noun: RENAME}
        for noun in (
            "server",
            "volume",
            "snapshot",
            "network",
            "subnet",
            "subnetpool",
            "port",
            "security_group",
            "router",
        )
    },
}
"""Bodies that would do harm. Without one, a request is refused before its body is looked at."""


def test_rules_fit_their_routes():
    """Only version documents, logins and signal URLs are public, and readers change nothing but their own credentials."""
    for method, path, rule in ROUTES:
        if rule is Rule.PUBLIC:
            public = r"GET /\w+/?(v[0-9.]+/?|versions)?|POST /identity/v3/(auth/tokens|users/{user}/password)"
            assert re.fullmatch(public, f"{method} {path}") or path.endswith("/signal/{resource_id}/{url_secret}")
        assert rule is not Rule.USER or path.startswith("/identity/")
        is_search = path.startswith(("/alarming/v2/query/", "/alarming/v1/search/"))
        assert rule is not Rule.READER or method == "GET" or is_search, path


async def furnish(api, member):
    """Give red one of everything; -> the IDs by the names of path parameters."""
    api.cloud.controller.self_service = SelfService(range(100, 105), router_image="debian")
    wan = CreateProjectNetwork("wan", "ops", NewSubnet("192.0.2.0/24"), protected=False, external=True)
    wan_id = (await api.cloud.ask(wan)).record.id
    ids = {}

    async def create(noun, path, **fields):
        await api.cloud.idle()
        answer = await member.post(path, json=fields if noun == "image" else {noun: fields})
        assert answer.is_success, answer.text
        ids[noun] = answer.json().get(noun, answer.json()).get("id", fields.get("name"))

    named, labels = {"name": SECRET}, {"metadata": {"key": SECRET}}
    await create("network", f"{NETWORK}/networks", **named)
    await create("subnet", f"{NETWORK}/subnets", network_id=ids["network"], cidr="10.1.0.0/24", **named)
    await create("subnetpool", f"{NETWORK}/subnetpools", prefixes=["10.9.0.0/16"], **named)
    await create("port", f"{NETWORK}/ports", network_id=ids["network"], **named)
    await create("security_group", f"{NETWORK}/security-groups", **named)
    rule = {"security_group_id": ids["security_group"], "direction": "ingress"}
    await create("security_group_rule", f"{NETWORK}/security-group-rules", **rule)
    policy = QosPolicyRecord("reds-policy", SECRET, "red")  # the service creates none without libvirt hosts
    limit = BandwidthLimitRecord("reds-limit", policy.id, Direction.EGRESS, 1)
    await api.cloud.controller.tools.database.transact(lambda c: [store.add(c, each) for each in (policy, limit)])
    ids |= {"policy": policy.id, "bandwidth_limit_rule": limit.id}
    await create("router", f"{NETWORK}/routers", name=f"{SECRET}-router")
    await create("floatingip", f"{NETWORK}/floatingips", floating_network_id=wan_id)
    vip = {"vip_subnet_id": ids["subnet"]}
    await create("loadbalancer", f"{BALANCER}/loadbalancers", **vip, **named)
    tcp = {"protocol": "TCP", "protocol_port": 80, **named}
    await create("listener", f"{BALANCER}/listeners", loadbalancer_id=ids["loadbalancer"], **tcp)
    pool = {"listener_id": ids["listener"], "protocol": "TCP", "lb_algorithm": "SOURCE_IP"}
    await create("pool", f"{BALANCER}/pools", **pool, **named)
    await create("member", f"{BALANCER}/pools/{ids['pool']}/members", address="10.1.0.99", protocol_port=80, **named)
    check = {"pool_id": ids["pool"], "type": "TCP", "delay": 5, "timeout": 5, "max_retries": 1}
    await create("healthmonitor", f"{BALANCER}/healthmonitors", **check, **named)
    for sample in samples():
        ids[sample.parameter] = await sample.add(api.cloud.ask, api.cloud.controller.tools.database, SECRET, "red")
    await create("image", "/image/v2/images", disk_format="raw", container_format="bare", **named)
    raw = {"Content-Type": "application/octet-stream"}
    (await member.put(f"/image/v2/images/{ids['image']}/file", content=IMAGE, headers=raw)).raise_for_status()
    await create("keypair", f"{COMPUTE}/os-keypairs", name="reds-key")
    await create("server_group", f"{COMPUTE}/os-server-groups", policy="affinity", **named)
    boot = {"flavorRef": "small", "imageRef": "debian", "networks": [{"port": ids["port"]}], "tags": ["tag"]}
    await create("server", f"{COMPUTE}/servers", **boot, **named, **labels)
    await create("volume", f"{VOLUME}/volumes", size=1, **named, **labels)
    await create("snapshot", f"{VOLUME}/snapshots", volume_id=ids["volume"], **named, **labels)
    await create("application_credential", f"{USER}/application_credentials", **named)
    await api.cloud.idle()
    ids["credential"] = ids.pop("application_credential")
    ids["access_key"] = (await member.get(f"{USER}/credentials/OS-EC2")).json()["credentials"][0]["access"]
    return ids


async def send(client, method, path, ids, query=""):
    """A parameter without an ID gets its own name."""
    body = next((body for pattern, body in BODIES.items() if re.search(pattern, path)), {})
    kind = "octet-stream" if path.endswith("/file") else "openstack-images-v2.1-json-patch" if body == [] else "json"
    url = PARAMETER.sub(lambda found: ids.get(found[1], found[1]), path) + query
    sent = {} if method in ("GET", "DELETE") else {"json": body}
    version = {"OpenStack-API-Version": f"compute 2.{ENDED[path][1]}"} if path in ENDED else {}
    return await client.request(method, url, headers={"Content-Type": f"application/{kind}", **version}, **sent)


def borrowings(ids):
    """Requests for something new in the caller's project that name one of red's things."""
    server = {"name": "x", "flavorRef": "small", "imageRef": "debian", "networks": "none"}
    disks = [{"source_type": noun, "uuid": ids[noun], "destination_type": "volume"} for noun in ("volume", "snapshot")]
    for fields in (
        {"imageRef": ids["image"]},
        {"key_name": ids["keypair"]},
        {"networks": [{"uuid": ids["network"]}]},
        {"networks": [{"port": ids["port"]}]},
        *({"block_device_mapping_v2": [disk]} for disk in disks),
    ):
        yield f"{COMPUTE}/servers", {"server": server | fields}
    for hint in ({"group": ids["server_group"]}, {"same_host": ids["server"]}):
        yield f"{COMPUTE}/servers", {"server": server, "os:scheduler_hints": hint}
    for field, noun in (("source_volid", "volume"), ("snapshot_id", "snapshot"), ("imageRef", "image")):
        yield f"{VOLUME}/volumes", {"volume": {"size": 1, field: ids[noun]}}
    yield f"{VOLUME}/snapshots", {"snapshot": {"volume_id": ids["volume"]}}
    yield f"{NETWORK}/ports", {"port": {"network_id": ids["network"]}}
    yield f"{NETWORK}/subnets", {"subnet": {"network_id": ids["network"], "cidr": "10.2.0.0/24"}}
    for noun in ("subnet", "network", "port"):
        yield f"{BALANCER}/loadbalancers", {"loadbalancer": {f"vip_{noun}_id": ids[noun]}}
    listener = {"loadbalancer_id": ids["loadbalancer"], "protocol": "TCP", "protocol_port": 81}
    yield f"{BALANCER}/listeners", {"listener": listener}
    for noun in ("loadbalancer", "listener"):
        yield f"{BALANCER}/pools", {"pool": {f"{noun}_id": ids[noun], "protocol": "TCP", "lb_algorithm": "SOURCE_IP"}}
    check = {"pool_id": ids["pool"], "type": "TCP", "delay": 5, "timeout": 5, "max_retries": 1}
    yield f"{BALANCER}/healthmonitors", {"healthmonitor": check}
    rule = {"security_group_id": ids["security_group"], "direction": "ingress", "protocol": "icmp"}
    yield f"{NETWORK}/security-group-rules", {"security_group_rule": rule}


async def test_every_route_with_two_projects_and_three_roles(tmp_path, monkeypatch):
    """Lower roles and the other project are refused and learn nothing; everybody else gets through."""
    wrong = []
    allow_balancers(monkeypatch)

    def expect(holds, who, answer):
        if not holds or answer.status_code == 500:
            wrong.append(f"{who} {answer.request.method} {answer.url}: {answer.status_code} {answer.text[:150]}")

    async with served_api(tmp_path) as api:
        nobody, clients = await api.client(), {}
        for project, role in product(("red", "blue"), ROLES):
            more = {"admin": True} if role == "admin" else {"role": ProjectRole[role.upper()]}
            clients[project, role] = await api.user(project, role, **more)
            clients[project, role].headers["OpenStack-API-Version"] = "compute latest, volume latest"
        things = await furnish(api, clients["red", "member"])
        reds = {**things, "project": "red", "user": "red:member", "stack_name": "any"}
        guarded = [route for route in ROUTES if route[2] is not Rule.PUBLIC]
        for method, path, _ in guarded:
            answer = await send(nobody, method, path, reds)
            expect(answer.status_code == 401, "nobody", answer)

        for (method, path, rule), (who, client) in product(guarded, clients.items()):
            (project, role), names = who, set(PARAMETER.findall(path))
            ids = {**reds, "scope": project}
            is_stranger = role != "admin" and (project == "blue" or ("user" in names and role != "member"))
            if rule.value in ROLES[ROLES.index(role) + 1 :]:
                answer = await send(client, method, path, ids)
                expect(answer.status_code == 403, who, answer)
            elif is_stranger and names & reds.keys():
                answer = await send(client, method, path, ids)
                expect(answer.status_code in (403, 404) and SECRET not in answer.text, who, answer)
            elif is_stranger and method == "GET":
                for query in ("", "?project_id=red", "?all_tenants=1", "?all_projects=1"):
                    answer = await send(client, method, path, ids, query)
                    expect(not any(each in answer.text for each in (SECRET, *things.values())), who, answer)
            elif method == "GET" and not path.endswith("/payload"):  # nobody may read that
                answer = await send(client, method, path, ids)
                exists = project == "red" and names <= ids.keys() and not path.endswith(("/tokens", "ments/{volume}"))
                is_answered = answer.is_success or (
                    path.startswith("/orchestration") and answer.status_code in (302, 501)
                )
                is_answered |= path.startswith("/database") and answer.status_code == 503  # the sample has no guest
                expect(is_answered if exists else answer.status_code not in (401, 403), who, answer)
            else:  # about something that is not there, so that red's things stay for the others
                answer = await send(client, method, path, {"scope": project, "user": "nobody:else"})
                expect(answer.status_code not in (401, 403) or rule is Rule.USER, who, answer)

        for path, body in borrowings(things):
            answer = await clients["blue", "member"].post(path, json=body)
            expect(answer.status_code in (400, 403, 404) and SECRET not in answer.text, "blue", answer)
    assert not wrong, "\n".join(wrong)


async def test_a_guest_passes_no_rule_of_a_project(tmp_path):
    """Their token shows the role and the catalog, and opens only what every user may ask."""
    async with served_api(tmp_path) as api:
        guest = await api.user("red", "guest", role=ProjectRole.GUEST)
        guest.headers["OpenStack-API-Version"] = "compute latest, volume latest"
        shown = await guest.get("/identity/v3/auth/tokens", headers={"X-Subject-Token": guest.headers["X-Auth-Token"]})
        assert [role["name"] for role in shown.json()["token"]["roles"]] == ["guest"]
        assert "object-store" in {service["type"] for service in shown.json()["token"]["catalog"]}
        for method, path, rule in ROUTES:
            if rule not in (Rule.PUBLIC, Rule.USER):
                assert (await send(guest, method, path, {"scope": "red"})).status_code == 403, (method, path)

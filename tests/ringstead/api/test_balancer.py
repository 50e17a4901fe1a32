"""The Load Balancer and Key Manager APIs and `ringstead load-balancer`, with the requests that real clients send."""

from __future__ import annotations

import base64
import json
from functools import partial

import pytest
import trio

from ringstead.cli import cli
from scheduler.drivers.fabric import BalancerStatus
from tests.ringstead.api.identity.openstack import openstack
from tests.ringstead.api.support import PASSWORD
from tests.ringstead.api.test_front_ends import api, ringstead  # noqa: F401 - a fixture
from tests.support.balancers import allow_balancers, certificate_pem, report
from tests.support.command_line import call

pytestmark = pytest.mark.slow

LBAAS = "/balancer/v2.0/lbaas"


@pytest.fixture
async def cloud(api, monkeypatch):  # noqa: F811
    """With the subnet `lan` in the project `demo`."""
    allow_balancers(monkeypatch)
    monkeypatch.setenv("RINGSTEAD_PROJECT", "demo")
    await ringstead("network create lan --vlan 7 --subnet 10.7.0.0/24 --protection security-groups --wait")
    return api


async def sent(client, method: str, path: str, status: int, **body):
    answer = await client.request(method, path if path.startswith("/") else f"{LBAAS}/{path}", json=body or None)
    assert answer.status_code == status, answer.text
    return answer.json() if answer.content else None


async def test_what_cloud_provider_openstack_sends(cloud, monkeypatch):
    """A whole load balancer in one request, look-ups by its name and ID, a batch of members, and a cascade."""
    send = partial(sent, await cloud.user())
    assert (await send("GET", "/balancer/", 200))["versions"][-1]["id"] == "v2.13"
    [subnet] = (await send("GET", "/network/v2.0/subnets", 200))["subnets"]
    payload = {"payload": base64.b64encode(certificate_pem()).decode(), "payload_content_encoding": "base64"}
    secret = (await send("POST", "/keymanager/v1/secrets/", 201, name="www", **payload))["secret_ref"]
    assert (await send("GET", secret.removeprefix(cloud.url), 200))["status"] == "ACTIVE"
    await send("GET", secret.removeprefix(cloud.url) + "/payload", 403)

    name = "kube_service_cluster_default_" + "a" * 200
    nodes = [
        {"address": f"10.7.0.{n}", "protocol_port": 30080, "subnet_id": subnet["id"], "name": f"n{n}"} for n in (51, 52)
    ]
    check = {"type": "HTTP", "delay": 5, "timeout": 3, "max_retries": 1, "max_retries_down": 3, "url_path": "/healthz"}
    pool = {"protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN", "members": nodes, "healthmonitor": check, "name": "p"}
    listener = {
        "protocol": "TERMINATED_HTTPS",
        "protocol_port": 443,
        "connection_limit": -1,
        "timeout_client_data": 50000,
        "timeout_tcp_inspect": 0,
        "insert_headers": {"X-Forwarded-For": "true"},
        "allowed_cidrs": ["0.0.0.0/0"],
        "default_tls_container_ref": secret,
        "tags": [name],
    }
    sharing = {"protocol": "HTTP", "protocol_port": 8080, "default_pool": {"name": "p"}}
    wanted = {"name": name, "provider": "amphora", "vip_subnet_id": subnet["id"], "tags": [name]}
    listeners = [listener | {"default_pool": pool}, sharing]
    made = (await send("POST", "loadbalancers", 201, loadbalancer=wanted | {"listeners": listeners}))["loadbalancer"]
    key, [whole] = made["id"], made["pools"]
    assert wanted.items() <= made.items()
    assert listener.items() <= made["listeners"][0].items()
    assert check.items() <= whole["healthmonitor"].items()
    assert (made["provisioning_status"], len(whole["listeners"])) == ("PENDING_CREATE", 2)
    [port] = (await send("GET", f"/network/v2.0/ports?device_id=lb-{key}", 200))["ports"]
    assert (port["id"], port["device_owner"]) == (made["vip_port_id"], "Octavia")
    await send("DELETE", f"/network/v2.0/ports/{port['id']}", 409)

    for path, count in (
        (f"loadbalancers?name={name}", 1),
        ("loadbalancers?tags=other", 0),
        (f"listeners?loadbalancer_id={key}&sort=protocol_port:desc", 2),
        ("listeners?loadbalancer_id=none", 0),
        (f"pools?listener_id={made['listeners'][1]['id']}", 1),
        (f"healthmonitors?pool_id={whole['id']}", 1),
        ("l7policies", 0),
    ):
        assert len((await send("GET", path, 200))[path.partition("?")[0]]) == count, path
    first = await send("GET", "listeners?limit=1&fields=protocol_port", 200)
    following = await send("GET", first["listeners_links"][0]["href"].removeprefix(cloud.url), 200)
    assert first["listeners"] + following["listeners"] == [{"protocol_port": 443}, {"protocol_port": 8080}]

    members = f"pools/{whole['id']}/members"
    [staying] = (each["id"] for each in whole["members"] if each["name"] == "n52")
    await send("PUT", f"{members}/{staying}", 200, member={"weight": 7})
    await send("PUT", members, 400, member=[])
    await send("PUT", members, 202, members=[nodes[1], {"address": "10.7.0.53", "protocol_port": 30080}])
    now = (await send("GET", members, 200))["members"]
    assert [(each["id"] == staying, each["weight"]) for each in now] == [(True, 1), (False, 1)]
    counters = {each["id"]: {"bytes_in": 5} for each in made["listeners"]}
    report(monkeypatch, key, BalancerStatus({staying: True, now[1]["id"]: False}, counters))
    tree = (await send("GET", f"loadbalancers/{key}/status", 200))["statuses"]["loadbalancer"]
    assert (tree["provisioning_status"], tree["operating_status"]) == ("ACTIVE", "DEGRADED")
    assert [each["operating_status"] for each in tree["listeners"][0]["pools"][0]["members"]] == ["ONLINE", "ERROR"]
    assert (await send("GET", f"loadbalancers/{key}/stats", 200))["stats"]["bytes_in"] == 10

    for path, body, named in (
        (f"pools/{whole['id']}", {"pool": {"tls_enabled": True}}, "tls_enabled"),
        (f"listeners/{made['listeners'][0]['id']}", {"listener": {"protocol_port": 1}}, "protocol_port"),
        (f"loadbalancers/{key}", {"loadbalancer": {"flavor_id": "big"}}, "flavor_id"),
    ):
        assert f"{named} is not supported" in (await send("PUT", path, 400, **body))["faultstring"]
    assert "L7 policies" in (await send("POST", "l7policies", 501, l7policy={}))["faultstring"]
    await send("DELETE", f"loadbalancers/{key}", 400)
    await send("DELETE", f"loadbalancers/{key}?cascade=true", 204)
    await send("GET", members, 404)
    await send("DELETE", secret.removeprefix(cloud.url), 204)


async def test_parts_read_back_as_octavia_shows_them(cloud, monkeypatch):
    """Values as they were written, lists in the order of creation, and times and states once a host runs them."""
    send = partial(sent, await cloud.user())
    made = [
        (await send("POST", "loadbalancers", 201, loadbalancer={"name": name, "vip_subnet_id": "lan"}))["loadbalancer"]
        for name in "ba"
    ]
    key, owner = made[0]["id"], {"loadbalancer_id": made[0]["id"]}
    assert (await send("GET", "loadbalancers?fields=name", 200))["loadbalancers"] == [{"name": "b"}, {"name": "a"}]
    assert made[1]["updated_at"] is None
    assert "pools" not in (await send("GET", f"loadbalancers/{key}/status", 200))["statuses"]["loadbalancer"]
    assert (await send("GET", "providers?fields=name", 200))["providers"][0] == {"name": "amphora"}

    headers = {"X-Forwarded-For": "True", "X-Forwarded-Port": "false"}
    for wanted in (
        {"protocol": "UDP", "protocol_port": 53, "connection_limit": 200},
        {"protocol": "HTTP", "protocol_port": 80, "timeout_tcp_inspect": 50, "insert_headers": headers},
    ):
        listener = (await send("POST", "listeners", 201, listener=wanted | owner))["listener"]
        assert wanted.items() <= listener.items()
    path = f"listeners/{listener['id']}"
    assert (await send("PUT", path, 200, listener={"name": "web"}))["listener"]["insert_headers"] == headers
    await ringstead("load-balancer set-listener b 80 --no-forwarded")
    assert (await send("GET", path, 200))["listener"]["insert_headers"] == {}

    pool = (await send("POST", "pools", 201, pool={"protocol": "TCP", "lb_algorithm": "SOURCE_IP"} | owner))["pool"]
    members = f"pools/{pool['id']}/members"
    for port in (101, 100):
        await send("POST", members, 201, member={"address": "10.7.0.51", "protocol_port": port})
    report(monkeypatch, key, BalancerStatus())
    listed = (await send("GET", members, 200))["members"]
    assert [each["protocol_port"] for each in listed] == [101, 100]
    assert listed[0]["updated_at"] == listed[0]["created_at"]
    check = {"pool_id": pool["id"], "type": "TCP", "delay": 5, "timeout": 3, "max_retries": 1}
    assert (await send("POST", "healthmonitors", 201, healthmonitor=check))["healthmonitor"][
        "operating_status"
    ] == "ONLINE"


async def test_a_member_keeps_its_spelling_and_its_tags(cloud):
    """Terraform would replace a member whose IPv6 address comes back shortened. Both forms are still the same member."""
    send = partial(sent, await cloud.user())
    await ringstead("network create six --vlan 8 --subnet fd00::/64 --protection none --wait")
    wanted = {"vip_network_id": "six", "pools": [{"protocol": "TCP", "lb_algorithm": "SOURCE_IP"}]}
    [pool] = (await send("POST", "loadbalancers", 201, loadbalancer=wanted))["loadbalancer"]["pools"]
    path, member = f"pools/{pool['id']}/members", {"address": "FD00:0::51", "monitor_address": "fd00::052"}
    member |= {"protocol_port": 80, "tags": sorted(map(str, range(100)))}
    assert member.items() <= (await send("POST", path, 201, member=member))["member"].items()
    await send("POST", path, 409, member=member | {"address": "fd00::51"})


def use_octaviaclient(client) -> None:
    def lb(command: str):
        return client.json(f"loadbalancer {command}")

    made = lb("create --name web --vip-subnet-id lan --vip-address 10.7.0.9 --tag blue --vip-sg-id default")
    assert (made["vip_address"], len(made["vip_sg_ids"])) == ("10.7.0.9", 1)
    lb("listener create web --name http --protocol HTTP --protocol-port 80 --allowed-cidr 10.0.0.0/8")
    cookie = "--session-persistence type=APP_COOKIE,cookie_name=sid"
    lb(f"pool create --name back --listener http --protocol HTTP --lb-algorithm LEAST_CONNECTIONS {cookie}")
    lb("member create back --name one --address 10.7.0.51 --protocol-port 80 --subnet-id lan --weight 5")
    times = "--delay 5 --timeout 3 --max-retries 2"
    lb(f"healthmonitor create back --name up --type HTTP {times} --http-version 1.1 --domain-name example.test")
    client("loadbalancer set web --disable --description front")
    client("loadbalancer listener set http --connection-limit 9 --insert-headers X-Forwarded-For=true")
    client("loadbalancer healthmonitor set up --url-path /health --expected-codes 200-299")
    assert client.column("loadbalancer list --disable --tags blue", "name") == ["web"]
    assert client.column("loadbalancer listener list --loadbalancer web", "name") == ["http"]
    assert client.column("loadbalancer pool list --loadbalancer web", "name") == ["back"]
    assert client.column("loadbalancer member list back", "weight") == [5]
    assert client.column("loadbalancer provider list", "name") == ["amphora", "octavia"]
    assert lb("healthmonitor show up")["url_path"] == "/health"
    assert (lb("stats show web")["bytes_in"], lb("flavor list"), lb("quota defaults show")["pool"]) == (0, [], -1)
    assert json.loads(client("loadbalancer status show web"))["loadbalancer"]["listeners"][0]["name"] == "http"

    client("loadbalancer listener unset http --connection-limit --allowed-cidrs --default-pool")
    client("loadbalancer pool unset back --session-persistence")
    client("loadbalancer member unset back one --weight")
    shown = lb("listener show http")
    assert (shown["connection_limit"], shown["allowed_cidrs"], shown["default_pool_id"]) == (-1, None, None)
    assert (lb("pool show back")["session_persistence"], lb("member show back one")["weight"]) == (None, 1)
    assert "port 80 already" in client.fails("loadbalancer listener create web --protocol TCP --protocol-port 80")
    for command in ("healthmonitor delete up", "member delete back one", "pool delete back", "listener delete http"):
        client(f"loadbalancer {command}")
    client("loadbalancer delete web --wait")


@pytest.mark.cluster
async def test_octaviaclient(cloud, tmp_path):
    """`openstack loadbalancer` creates, changes, resets, lists and deletes each kind of part."""
    await cloud.user()
    login = {"AUTH_URL": f"{cloud.url}/identity", "USERNAME": "alice", "PASSWORD": PASSWORD, "PROJECT_NAME": "demo"}
    login |= {"USER_DOMAIN_NAME": "Default", "PROJECT_DOMAIN_NAME": "Default"}
    with openstack(tmp_path, {f"OS_{name}": value for name, value in login.items()}) as client:
        await trio.to_thread.run_sync(use_octaviaclient, client)


async def test_the_command_line(cloud, monkeypatch, tmp_path):
    """One command makes a usual load balancer, and what is shown of it fits into 80 columns."""
    for name in ("web1", "web2"):
        await ringstead(f"server create {name} --flavor small --image debian --network lan")
    (tmp_path / "www.pem").write_bytes(certificate_pem("www.example.test", "example.test"))
    (tmp_path / "chain.crt").write_text("404 Not Found")
    files = f"{tmp_path}/www.pem", f"{tmp_path}/chain.crt"
    refused = await trio.to_thread.run_sync(call, cli, ["certificate", "add", "www", *files])
    assert "chain.crt: it is no certificate" in refused.error
    assert "www.example.test +1" in await ringstead(f"certificate add www {tmp_path}/www.pem")
    usual = "--subnet lan --address 10.7.0.9 --port 443 --certificate www --member web1 --member web2:8080 --check /up"
    assert (
        await ringstead(f"load-balancer create web {usual}")
        == "load balancer web at 10.7.0.9: pending (no host runs it)\n"
    )
    for line in (
        "add-listener web --port 53 --protocol udp --member 10.7.0.53 --allow 10.0.0.0/8",
        "add-listener web --port 22 --member web1 --proxy-protocol 2 --check none",
        "add-member web 10.7.0.54 --listener 53/udp --backup",
        "set-member web web2 --weight 3",
        "set-listener web 443 --forwarded --connections 100",
        "set-pool web --listener 443 --persistence http-cookie",
        "set-check web --listener 53 --check tcp --check-every 9",
        "remove-member web 10.7.0.53",
        "remove-listener web 22",
    ):
        await ringstead(f"load-balancer {line}")
    made = json.loads(await ringstead("load-balancer show web --json"))
    counters = {made["listeners"][1]["id"]: {"total_connections": 12, "bytes_in": 3400, "bytes_out": 5_600_000}}
    assert {each["kind"]: each["http_version"] for each in made["monitors"]} == {"HTTP": "1.1", "TCP": ""}
    states = {each["id"]: each["name"] != "web2" for each in made["members"]}
    report(monkeypatch, made["id"], BalancerStatus(states, counters, dict.fromkeys(states, "HTTP status 503")))
    shown = "".join(
        [await ringstead(line) for line in ("load-balancer list", "load-balancer show web", "certificate list")]
    )
    assert max(map(len, shown.splitlines())) <= 80
    lines = {" ".join(line.split()) for line in shown.splitlines()}
    assert {
        "web demo 10.7.0.9 53/udp,443 2 of 3 up degraded",
        "- 10.7.0.54:53 1 (backup) up",
        "check tcp, every 9 s",
        "check http GET /up for 200, every 5 s",
        "persistence http-cookie",
    } <= lines
    assert any(line.startswith("web2 10.7.0.") and line.endswith(":8080 3 down: HTTP status 503") for line in lines)

    for line, reason in (
        ("add-member web web1", "has 2 pools"),
        ("add-member web web3 --listener 53", "there is no server 'web3'"),
        ("add-member web web1:http", "has no valid port"),
        ("set-check web --listener 443 --check icmp", "choose TCP, HTTP"),
        ("set web --floating-ip 192.0.2.1", "is saved without 192.0.2.1"),
    ):
        refused = await trio.to_thread.run_sync(call, cli, ["load-balancer", *line.split()])
        assert (refused.code, reason in refused.error) == (2, True), refused
    await ringstead("load-balancer delete web")
    await ringstead("certificate delete www")

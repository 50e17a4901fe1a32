"""Passwords, notes, private flavors, x509 key pairs and the proxy routes, judged by what guests and other APIs get."""

from __future__ import annotations

import base64
import json
from dataclasses import replace

import pytest
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from ringstead.api.compute.passwords import password_field, wanted_password
from ringstead.api.core.call import Call
from ringstead.api.core.fields import Fields
from scheduler.first_boot.documents import nocloud_files, openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.keys import generate
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.projects import ClearProject
from tests.ringstead.api.compute.conftest import SERVERS, VOLUMES, Demo, new_server

pytestmark = pytest.mark.slow

COMPUTE = "/compute/v2.1"


async def test_a_key_pair_holds_a_teams_keys(demo: Demo) -> None:
    """It reads back as it was sent, the guest gets every key, and the password is encrypted for the RSA key."""
    ada, eve, (bob, private) = generate("ada")[0].line, generate("eve")[0].line, generate("bob", rsa=True)
    block = f"---- BEGIN SSH2 PUBLIC KEY ----\nComment: eve\n{eve.split()[1]}\n---- END SSH2 PUBLIC KEY ----\n"
    fingerprints = set()
    for name, text in (("one", f"{ada}  at home\n"), ("team", f"# the team\r\n{ada}\r\n\n{block}{bob.line}\n")):
        await demo.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": name, "public_key": text}})
        shown = (await demo.call("GET", f"{COMPUTE}/os-keypairs/{name}"))["keypair"]
        assert shown["public_key"] == text
        fingerprints.add(shown["fingerprint"])
    assert len(fingerprints) == 1
    for text in (ada + eve, f"# \x1b\n{ada}", f"{ada}\n{eve[:40]}"):
        await demo.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "bad", "public_key": text}}, status=400)
    path = await demo.server(adminPass="secret", key_name="team")
    wanted = {"key-0": ada, "key-1": eve.removesuffix(" eve"), "key-2": bob.line}
    assert json.dumps(wanted).encode() in demo.api.cloud.disk("web config drive")
    encrypted = base64.b64decode((await demo.call("GET", f"{path}/os-server-password"))["password"])
    assert (
        serialization.load_pem_private_key(private.encode(), None).decrypt(encrypted, padding.PKCS1v15()) == b"secret"
    )


async def test_a_password_and_a_certificate_reach_the_guest(demo: Demo) -> None:
    """The password is sealed in the database and readable with the key pair. A rebuild replaces it and the other fields."""
    pair = (await demo.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "w", "type": "x509"}}))["keypair"]
    bad = {"name": "bad", "type": "x509", "public_key": pair["private_key"]}
    await demo.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": bad}, status=400)
    path = await demo.server(
        adminPass="first-secret", key_name="w", accessIPv6="2001:DB8::1", user_data="IyEvYmluL3NoCg=="
    )
    drive = demo.api.cloud.disk("web config drive")
    assert b'"admin_pass": "first-secret"' in drive
    assert json.dumps(pair["public_key"]).encode() in drive
    [record] = await demo.api.cloud.controller.read(lambda c: store.all_of(c, FirstBootRecord))
    assert b"first-secret" not in base64.b64decode(record.sealed_password)
    key = serialization.load_pem_private_key(pair["private_key"].encode(), None)
    encrypted = (await demo.call("GET", f"{path}/os-server-password"))["password"]
    assert key.decrypt(base64.b64decode(encrypted), padding.PKCS1v15()) == b"first-secret"
    assert len((await demo.call("GET", f"{SERVERS}?access_ip_v6=^2001:db8::1$"))["servers"]) == 1

    await demo.call("POST", f"{path}/action", {"rebuild": {"imageRef": "lost", "name": "www"}}, status=400)
    assert (await demo.call("GET", path))["server"]["name"] == "web"
    await demo.api.cloud.add_image("alpine", b"another system".ljust(1 << 20, b"."))
    changes = {
        "name": "www",
        "adminPass": "second-secret",
        "key_name": None,
        "user_data": None,
        "accessIPv4": "192.0.2.7",
    }
    said = (await demo.call("POST", f"{path}/action", {"rebuild": {"imageRef": "alpine", **changes}}))["server"]
    await demo.settle()
    shown = (await demo.call("GET", path))["server"]
    for view in (said, shown):
        assert (view["name"], view["key_name"], view["accessIPv4"]) == ("www", None, "192.0.2.7")
    assert (said["image"], said["user_data"], "adminPass" in said) == (shown["image"], None, False)
    drive = demo.api.cloud.disk("www config drive")
    assert [text in drive for text in (b"second-secret", b"first-secret", b"CERTIFICATE", b"#!/bin/sh")] == [1, 0, 0, 0]

    generating = replace(demo.api.backend, config=replace(demo.api.backend.config, enable_instance_password=True))
    call = Call(None, generating, "")
    first, second, given = (wanted_password(call, Fields(body)) for body in ({}, {}, {"adminPass": "mine"}))
    assert (len(first), first == second, password_field(call, given)) == (16, False, {"adminPass": "mine"})


async def test_a_password_is_forgotten_during_a_rescue(demo: Demo) -> None:
    """The rescue system's record has a copy. A key that nothing can be encrypted for is passed over."""
    even = rsa.RSAPublicNumbers(65537, (1 << 2047) + 2).public_key()
    line = even.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()
    await demo.call("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "odd", "public_key": line}})
    path = await demo.server(adminPass="secret", key_name="odd")
    await demo.call("POST", f"{path}/action", {"rescue": {}})
    await demo.settle()
    assert await demo.call("GET", f"{path}/os-server-password") == {"password": ""}
    await demo.call("DELETE", f"{path}/os-server-password")
    records = await demo.api.cloud.controller.read(lambda c: store.all_of(c, FirstBootRecord))
    assert [each.sealed_password for each in records] == ["", ""]


def test_cloud_init_gets_the_password_as_it_was_given() -> None:
    """Characters that mean something in YAML stay text, in both layouts."""
    guest = Guest("id", "web", password='a": #b\\ 🔑')
    vendor = json.loads(openstack_files(guest)["openstack/latest/vendor_data.json"])["cloud-init"]
    assert nocloud_files(guest)["vendor-data"].decode() == vendor
    assert (vendor.splitlines()[0], yaml.safe_load(vendor)["password"]) == ("#cloud-config", guest.password)


async def test_a_private_flavor_is_for_its_projects(demo: Demo) -> None:
    """Others can't see it, create with it or resize to it, and a project that ends loses its access."""
    flavor = {"id": "own", "name": "ours", "ram": 320, "vcpus": 1, "disk": 0, "os-flavor-access:is_public": False}
    (await demo.root.post(f"{COMPUTE}/flavors", json={"flavor": flavor})).raise_for_status()

    async def access(action: str, project: str) -> int:
        return (await demo.root.post(f"{COMPUTE}/flavors/own/action", json={action: {"tenant": project}})).status_code

    async def names(client, query: str = "") -> set[str]:
        return {each["name"] for each in (await client.get(f"{COMPUTE}/flavors{query}")).json()["flavors"]}

    assert await access("addTenantAccess", "other") == 400
    await demo.api.user("other", "bob")
    assert [await access("addTenantAccess", "other") for _ in range(2)] == [200, 409]
    assert await names(demo.alice, "?is_public=None") == await names(demo.root) == {"small"}
    assert await names(demo.root, "?is_public=false") == {"ours"}
    await demo.call("GET", f"{COMPUTE}/flavors/own", status=404)
    await demo.call("POST", SERVERS, new_server(flavorRef="ours"), status=400)
    path = await demo.server()
    await demo.call("POST", f"{path}/action", {"resize": {"flavorRef": "own"}}, status=400)
    assert await access("addTenantAccess", "demo") == 200
    assert await names(demo.alice) == {"small", "ours"}
    await demo.call("POST", f"{path}/action", {"resize": {"flavorRef": "own"}})
    await demo.api.cloud.ask(ClearProject("other"))
    assert [await access("removeTenantAccess", project) for project in ("other", "demo")] == [404, 200]


async def test_addresses_are_listed_by_the_name_that_the_network_api_shows(demo: Demo) -> None:
    """Clients look the network up by it, also if it is too long for commands."""
    name = "n" * 255
    (network,) = (await demo.call("GET", "/network/v2.0/networks"))["networks"]
    path = await demo.server()
    await demo.call("PUT", f"/network/v2.0/networks/{network['id']}", {"network": {"name": name}})
    assert list((await demo.call("GET", path))["server"]["addresses"]) == [name]


async def test_a_volume_that_joins_a_halted_server_has_a_device(demo: Demo) -> None:
    """An XCP-ng pool names the device only at the next start, but its position tells the name."""
    volume = {"volume": {"size": 1, "availability_zone": "z1"}}
    first, second = [(await demo.call("POST", VOLUMES, volume))["volume"]["id"] for _ in range(2)]
    await demo.settle()
    mapping = {"uuid": first, "source_type": "volume", "destination_type": "volume", "boot_index": -1}
    path = await demo.server(block_device_mapping_v2=[mapping])
    await demo.call("POST", f"{path}/action", {"os-stop": None})
    await demo.settle()
    await demo.call("POST", f"{path}/os-volume_attachments", {"volumeAttachment": {"volumeId": second}})
    await demo.settle()
    attachments = (await demo.call("GET", f"{path}/os-volume_attachments"))["volumeAttachments"]
    assert {each["volumeId"]: each["device"] for each in attachments} == {first: "/dev/xvdc", second: "/dev/xvdd"}


async def test_the_proxies_show_what_the_other_apis_have(demo: Demo) -> None:
    """Also at v2.0, which ignores a microversion."""

    async def old(method: str, path: str, body=None, status: int = 0):
        return await demo.call(method, f"/compute/v2/{path}", body, status=status)

    image = (await demo.alice.post("/image/v2/images", json={"name": "own", "a": "1", "b": "2"})).json()["id"]
    assert [each["id"] for each in (await old("GET", "images/detail?name=own&status=saving"))["images"]] == [image]
    assert await old("PUT", f"images/{image}/metadata", {"metadata": {"b/c": "3"}}) == {"metadata": {"b/c": "3"}}
    await old("POST", f"images/{image}/metadata", {"metadata": {"visibility": "public"}}, 400)
    shown = (await demo.alice.get(f"/image/v2/images/{image}")).json()
    assert ("a" in shown, shown["b/c"]) == (False, "3")

    group = (await old("POST", "os-security-groups", {"security_group": {"name": " web "}}))["security_group"]
    rule = {"parent_group_id": group["id"], "ip_protocol": "tcp", "from_port": 22, "to_port": 22}
    for status in (200, 400):
        await old("POST", "os-security-group-rules", {"security_group_rule": rule}, status)
    neutron = (await demo.alice.get(f"/network/v2.0/security-groups/{group['id']}")).json()["security_group"]
    assert (neutron["name"], [each["port_range_max"] for each in neutron["security_group_rules"]]) == (" web ", [22])
    path = await demo.server(security_groups=[{"name": " web "}])
    assert [each["id"] for each in (await demo.call("GET", f"{path}/os-security-groups"))["security_groups"]] == [
        group["id"]
    ]
    await old("DELETE", f"os-security-groups/{group['id']}", status=400)
    for collection in ("os-security-groups", "os-security-group-rules"):
        await old("DELETE", f"{collection}/17", status=400)
        await old("DELETE", f"{collection}/00000000-0000-4000-8000-000000000000", status=404)
    assert await old("GET", "os-security-groups?all_tenants=1") == await old("GET", "os-security-groups")
    for version, status in (("2.43", "no floating IP"), ("2.44", "removed after")):
        action = {"addFloatingIp": {"address": "192.0.2.9"}}
        assert status in str(await demo.call("POST", f"{path}/action", action, status=404, version=version))


async def test_only_administrators_see_the_host_of_a_port(demo: Demo) -> None:
    """It is its server's, and lists can be filtered by it."""
    path = await demo.server()
    server = (await demo.root.get(path)).json()["server"]
    ports = "/network/v2.0/ports"
    (bound,) = (await demo.root.get(ports, params={"binding:host_id": server["OS-EXT-SRV-ATTR:host"]})).json()["ports"]
    assert (bound["device_id"], bound["binding:vif_type"]) == (server["id"], "ovs")
    assert "binding:host_id" not in (await demo.call("GET", f"{ports}/{bound['id']}"))["port"]
    free = (await demo.root.post(ports, json={"port": {"network_id": bound["network_id"]}})).json()["port"]
    assert (free["binding:host_id"], free["binding:vif_type"]) == ("", "unbound")


async def test_a_floating_ip_goes_to_a_server_and_back(demo: Demo) -> None:
    """With the requests of Rancher's driver, which names no microversion."""
    cloud, network = demo.api.cloud, "/network/v2.0"
    cloud.controller.self_service = SelfService(router_image="debian")
    await cloud.do(CreateNetwork("public", "ops", NewNetwork(vlan=9, external=True), NewSubnet("203.0.113.0/24")))
    public = (await demo.call("GET", f"{network}/networks?name=public"))["networks"][0]["id"]
    subnet = (await demo.call("GET", f"{network}/subnets?cidr=10.7.0.0/24"))["subnets"][0]["id"]
    wanted = {"name": "edge", "external_gateway_info": {"network_id": public}}
    router = (await demo.call("POST", f"{network}/routers", {"router": wanted}))["router"]["id"]
    await demo.call("PUT", f"{network}/routers/{router}/add_router_interface", {"subnet_id": subnet})
    path = await demo.server()
    floating = (await demo.call("POST", f"{COMPUTE}/os-floating-ips", version="2.1"))["floating_ip"]
    for action, server in (("addFloatingIp", path.rpartition("/")[2]), ("removeFloatingIp", None)):
        await demo.call("POST", f"{path}/action", {action: {"address": floating["ip"]}}, status=202, version="2.1")
        [listed] = (await demo.call("GET", f"{COMPUTE}/os-floating-ips", version="2.1"))["floating_ips"]
        assert (listed["pool"], listed["instance_id"]) == ("public", server)
    await demo.call(
        "POST", f"{path}/action", {"removeFloatingIp": {"address": floating["ip"]}}, status=409, version="2.1"
    )
    second = (await demo.call("POST", f"{COMPUTE}/os-floating-ips", version="2.1"))["floating_ip"]
    for each, status in ((floating, 202), (floating, 202), (second, 400)):
        action = {"addFloatingIp": {"address": each["ip"]}}
        answer = await demo.call("POST", f"{path}/action", action, status=status, version="2.1")
    assert f"has floating address {floating['ip']} there; detach it first" in answer["badRequest"]["message"]
    port = (await demo.call("GET", f"{network}/floatingips/{floating['id']}"))["floatingip"]["port_id"]
    await demo.call("PUT", f"{network}/floatingips/{second['id']}", {"floatingip": {"port_id": port}}, status=409)
    third = {"floating_network_id": public, "port_id": port}
    await demo.call("POST", f"{network}/floatingips", {"floatingip": third}, status=409)
    listed = (await demo.call("GET", f"{COMPUTE}/os-floating-ips", version="2.1"))["floating_ips"]
    assert [each["ip"] for each in listed if each["instance_id"]] == [floating["ip"]]

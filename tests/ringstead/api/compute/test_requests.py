"""Compute and Block Storage over plain HTTP: what clients hide, and what goes wrong."""

from __future__ import annotations

import pytest

from scheduler.lifecycle.actions import server_power
from scheduler.placement.claim import ProjectUsage
from scheduler.requests.projects import SetQuota, ShowQuota
from tests.ringstead.api.compute.conftest import PUBLIC_KEY, SERVERS, VOLUMES, Demo, new_server

BOOT = {"source_type": "image", "destination_type": "volume", "uuid": "debian", "boot_index": 0}
BLANK = {"source_type": "blank", "destination_type": "volume", "volume_size": 1}


async def assert_empty(demo: Demo) -> None:
    """No record, claim or disk is left."""
    await demo.settle()
    assert (await demo.call("GET", SERVERS), await demo.call("GET", VOLUMES)) == ({"servers": []}, {"volumes": []})
    assert (await demo.api.cloud.ask(ShowQuota("demo"))).usage == ProjectUsage()
    assert await demo.api.cloud.differences() == []


@pytest.mark.medium
async def test_lists_and_microversions(demo: Demo) -> None:
    """Lists filter, sort and page, show each change at once, and have the form of the version that was asked for."""
    first = await demo.server("a/b (1)", tags=["x", "y"])
    await demo.server("web", tags=["x"])
    await demo.server("web", networks="none")
    for query, names in {
        "": ["web", "web", "a/b (1)"],
        "sort_key=display_name&sort_dir=asc&limit=2": ["a/b (1)", "web"],
        "name=^w.b$": ["web", "web"],
        "name=b (1)": [],
        "name=a/b (1)": ["a/b (1)"],
        "name=" + ".*." * 300 + "x": [],
        "tags=x,y": ["a/b (1)"],
        "not-tags-any=x,y": ["web"],
        "ip=10.7.0&status=active": ["web", "a/b (1)"],
        "changes-before=2001-01-01T00:00:00Z": [],
    }.items():
        assert [each["name"] for each in (await demo.call("GET", f"{SERVERS}?{query}"))["servers"]] == names, query
    page = await demo.call("GET", f"{SERVERS}/detail?limit=2")
    await demo.call("PUT", f"{first}/metadata/k", {"meta": {"k": "v"}})
    await demo.call("POST", f"{first}/action", {"removeSecurityGroup": {"name": "default"}})
    [last] = (await demo.call("GET", page["servers_links"][0]["href"]))["servers"]
    assert (last["metadata"], "security_groups" in last, last["flavor"]["original_name"]) == (
        {"k": "v"},
        False,
        "small",
    )
    old = (await demo.call("GET", f"{SERVERS}/detail", version="2.1"))["servers"][-1]
    assert (list(old["flavor"]), "tags" in old) == (["id", "links"], False)
    assert "OS-EXT-SRV-ATTR:host" in (await demo.root.get(first)).text
    assert "OS-EXT-SRV-ATTR:host" not in (await demo.alice.get(first)).text
    await demo.call("GET", first, version="2.80", status=406)
    for query in ("colour=red", "status=fine", "marker=x", "sort_key=x", "deleted=true", "changes-since=then"):
        await demo.call("GET", f"{SERVERS}?{query}", status=400)
    answer = await demo.alice.post(f"{first}/action", json={"pause": None})
    action = await demo.call("GET", f"{first}/os-instance-actions/{answer.headers['x-openstack-request-id']}")
    assert action["instanceAction"]["user_id"] == "demo:alice"
    pair = await demo.call("POST", "/compute/v2.1/os-keypairs", {"keypair": {"name": "k", "public_key": PUBLIC_KEY}})
    assert pair["keypair"]["public_key"] == PUBLIC_KEY


@pytest.mark.medium
async def test_lists_take_the_sort_keys_and_filters_of_the_reference(demo: Demo) -> None:
    """Also those whose field a member, or an early microversion, does not see."""

    async def names(query: str) -> str:
        answer = await demo.call("GET", f"{SERVERS}/detail?{query}", version="2.1")
        return "".join(each["name"] for each in answer["servers"])

    await demo.call("POST", f"{await demo.server('B', description='2')}/action", {"lock": None})
    await demo.server("C", description="1", **{"OS-DCF:diskConfig": "AUTO"})
    await demo.server("a", description="3", networks="none")
    orders = {"hostname": "aBC", "display_description": "CBa", "locked_by": "CaB", "auto_disk_config": "BaC"}
    ties = "instance_type_id kernel_id launch_index progress ramdisk_id root_device_name terminated_at"
    for key, order in (orders | dict.fromkeys(ties.split(), "BCa")).items():
        assert await names(f"sort_key={key}&sort_dir=asc") == order, key
    for query, found in {
        "hostname=^b": "B",
        "locked_by=owner": "B",
        "auto_disk_config=AUTO": "C",
        "auto_disk_config=false": "aB",
        "config_drive=True": "CB",
        "progress=0": "aCB",
        "kernel_id=k": "",
    }.items():
        assert await names(query) == found, query
    await demo.call("GET", f"{SERVERS}?sort_key=host", status=400)


@pytest.mark.medium
async def test_a_refused_server_leaves_nothing(demo: Demo) -> None:
    """The message names the cause; another project's volumes and snapshots do not exist."""
    bob = await demo.api.user("other", "bob")
    theirs = (await bob.post(VOLUMES, json={"volume": {"size": 1}})).json()["volume"]["id"]
    snapshot = (await bob.post("/volume/v3/snapshots", json={"snapshot": {"volume_id": theirs}})).json()["snapshot"][
        "id"
    ]
    await demo.call("POST", VOLUMES, {"volume": {"snapshot_id": snapshot}}, status=404)
    await demo.call("POST", VOLUMES, {"volume": {"source_volid": theirs}}, status=404)
    await demo.api.cloud.ask(SetQuota("demo", servers=1, volumes=1))
    for fields, status, says in (
        ({"adminPass": "x" * 128}, 400, "a password has at most"),
        ({"accessIPv4": "::1"}, 400, "not an IPv4 address"),
        ({"flavorRef": 7}, 400, "no flavor"),
        ({"user_data": "ä"}, 400, "Base64"),
        ({"availability_zone": "r1z1"}, 400, "is called z1"),
        ({"host": "any"}, 403, "host"),
        ({"block_device_mapping_v2": [BOOT], "key_name": "lost"}, 400, "no key pair"),
        ({"block_device_mapping_v2": [BOOT | {"source_type": "snapshot", "uuid": snapshot}]}, 400, "no snapshot"),
        ({"block_device_mapping_v2": [BOOT | {"source_type": "volume", "uuid": theirs}]}, 400, "no volume"),
        ({"block_device_mapping_v2": [BLANK | {"destination_type": "local"}]}, 400, "use a volume"),
        ({"block_device_mapping_v2": [BOOT, BLANK]}, 403, "quota"),
        ({"block_device_mapping_v2": [BOOT | {"delete_on_termination": True}], "min_count": 2}, 403, "quota"),
    ):
        assert says in str(await demo.call("POST", SERVERS, new_server(**fields), status=status))
    await assert_empty(demo)


@pytest.mark.medium
async def test_new_volumes_share_the_fate_of_the_build(demo: Demo) -> None:
    """A failed build removes them, a second host gets new ones, and a deletion takes those that were marked."""
    cloud, devices = demo.api.cloud, [BOOT | {"delete_on_termination": True}, BLANK]
    cloud.sim.fault("VM.start_on", error=["HOST_DISABLED", "x"], count=3)
    failed = await demo.server(block_device_mapping_v2=devices)
    assert "HOST_DISABLED" in (await demo.call("GET", failed))["server"]["fault"]["message"]
    await demo.call("DELETE", failed)
    await assert_empty(demo)
    server = await demo.server(block_device_mapping_v2=devices)
    assert cloud.devices("web")["0"] == "web-root"
    assert cloud.disk("web-root").startswith(b"an operating system")
    await demo.call("DELETE", server)
    await demo.settle()
    left = (await demo.call("GET", f"{VOLUMES}/detail"))["volumes"]
    assert ([(each["name"], each["status"]) for each in left], await cloud.differences()) == (
        [("web-1", "available")],
        [],
    )


@pytest.mark.medium
async def test_a_guest_without_tools_is_stopped_too(demo: Demo, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its power is cut when its time is up."""
    monkeypatch.setattr(server_power, "GRACE_S", 0.1)
    server = await demo.server()
    demo.api.cloud.sim.fault("VM.clean_shutdown", error=["VM_LACKS_FEATURE", "vm"])
    await demo.call("POST", f"{server}/action", {"os-stop": None})
    await demo.settle()
    assert [vm["power_state"] for vm in demo.api.cloud.rows("VM", "web")] == ["Halted"]


@pytest.mark.medium
async def test_placement_shows_what_hosts_hold(demo: Demo) -> None:
    """A server's vCPU is counted on its host, which has an inventory of each class that is used."""
    host = (await demo.root.get(await demo.server())).json()["server"]["OS-EXT-SRV-ATTR:host"]
    path = "/placement/resource_providers"
    [provider] = (await demo.root.get(path, params={"name": host})).json()["resource_providers"]
    used = (await demo.root.get(f"{path}/{provider['uuid']}/usages")).json()["usages"]
    inventories = (await demo.root.get(f"{path}/{provider['uuid']}/inventories")).json()["inventories"]
    assert used["VCPU"] == 1
    assert all(amount <= inventories[name]["total"] for name, amount in used.items())

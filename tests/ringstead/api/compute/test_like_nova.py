"""Filters, statuses and fields in which clients count on Nova's exact behaviour."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.patterns import matching_texts
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.compute.conftest import SERVERS, VOLUMES, Demo, new_server

NAMES = ("web-17", "web-a", "db.1", "c++", "a" * 255)


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("^web-[0-9]+$", "web-17"),
        (r"b-\d\d", "web-17"),
        ("17|db", "db.1 web-17"),
        (r"^w.*b.*a$", "web-a"),
        (r"b\.*1", "db.1"),
        ("(?i)WEB-A", "web-a"),
        ("c++", "c++"),
        ("(a+)+b", ""),
        (".*a" * 100 + "b", ""),
    ],
)
async def test_filters_are_regular_expressions(pattern: str, found: str) -> None:
    """They match any part, and those on which `re` would backtrack for hours end."""
    assert sorted(await matching_texts(Fields({"name": pattern}), "name", NAMES, "demo")) == found.split()


@pytest.mark.parametrize("pattern", ["(", r"(a)\1", "[[:digit:]]", "(|a){4000000000}b", "\\"])
async def test_a_pattern_that_cannot_be_evaluated_is_refused(pattern: str) -> None:
    """An empty list would say that nothing matches."""
    with pytest.raises(ApiError, match="regular expression"):
        await matching_texts(Fields({"name": pattern}), "name", NAMES, "demo")


@pytest.mark.slow
async def test_lists_of_servers(demo: Demo) -> None:
    """Identifiers take patterns too, a limit of 0 lists nothing, and a server without groups lacks the field."""
    await demo.server("web-17", networks="none")
    for name, text, count in (
        ("name", r"-\d+$", 1),
        ("availability_zone", "z[12]", 1),
        ("availability_zone", "z1", 1),
        ("availability_zone", "z", 0),
        ("node", ".*", 0),
        ("limit", "0", 0),
    ):
        found = (await demo.call("GET", f"{SERVERS}/detail?{name}={quote(text)}"))["servers"]
        assert ["security_groups" in each for each in found] == [False] * count, (name, text)


@pytest.mark.slow
async def test_refusals_have_novas_statuses(demo: Demo) -> None:
    """For a volume in use, a swap, too many metadata, and a server in rescue. An attachment's flag can change."""
    server, volume = await demo.server(), (await demo.api.cloud.do(CreateVolume("data", "demo", 1 << 20, "z1"))).subject
    for status in (200, 400):
        await demo.call(
            "POST", f"{server}/os-volume_attachments", {"volumeAttachment": {"volumeId": volume}}, status=status
        )
    attachment = f"{server}/os-volume_attachments/{volume}"
    await demo.call("PUT", attachment, {"volumeAttachment": {"volumeId": "another"}}, status=501)
    await demo.call("PUT", attachment, {"volumeAttachment": {"volumeId": volume, "device": "/dev/sdz"}}, status=400)
    await demo.call("PUT", attachment, {"volumeAttachment": {"volumeId": volume, "delete_on_termination": True}})
    assert (await demo.call("GET", attachment))["volumeAttachment"]["delete_on_termination"]
    await demo.call("PUT", f"{server}/metadata", {"metadata": {str(each): "" for each in range(129)}}, status=403)
    await demo.call("POST", f"{server}/action", {"rescue": {}})
    await demo.settle()
    await demo.call("POST", f"{server}/action", {"reboot": {"type": "HARD"}}, status=409)
    await demo.call("DELETE", f"{server}/os-volume_attachments/{volume}", status=409)


@pytest.mark.slow
async def test_small_answers(demo: Demo) -> None:
    """Groups share a name, a rule keeps its host bits, and a changed service has a time."""
    group = {"server_group": {"name": "web", "policy": "affinity"}}
    made = [(await demo.call("POST", "/compute/v2.1/os-server-groups", group))["server_group"] for _ in range(2)]
    assert [each["name"] for each in made] == ["web", "web"]
    parent = (await demo.call("GET", "/compute/v2.1/os-security-groups", version="2.1"))["security_groups"][0]["id"]
    rule = {"parent_group_id": parent, "ip_protocol": "tcp", "from_port": 22, "to_port": 22, "cidr": "10.2.3.124/24"}
    added = await demo.call(
        "POST", "/compute/v2.1/os-security-group-rules", {"security_group_rule": rule}, version="2.1"
    )
    assert added["security_group_rule"]["ip_range"] == {"cidr": "10.2.3.124/24"}
    path, version = "/compute/v2.1/os-services", {"OpenStack-API-Version": "compute 2.53"}
    service = (await demo.root.get(path, headers=version)).json()["services"][0]["id"]
    changed = await demo.root.put(f"{path}/{service}", json={"status": "disabled"}, headers=version)
    assert changed.json()["service"]["updated_at"]


@pytest.mark.slow
async def test_only_a_volume_that_is_known_to_be_empty_cannot_boot(demo: Demo) -> None:
    """A copy of it is empty too. One that was attached, restored into or declared bootable may hold a system."""

    async def volume(name: str, **wanted: object) -> str:
        return (await demo.api.cloud.do(CreateVolume(name, "demo", 8 << 20, "z1", **wanted))).subject

    async def boot(key: str, status: int) -> None:
        disk = {"uuid": key, "source_type": "volume", "destination_type": "volume", "boot_index": 0}
        await demo.call("POST", SERVERS, new_server(imageRef="", block_device_mapping_v2=[disk]), status=status)

    installer, used, restored = await demo.server(), await volume("used"), await volume("restored")
    await boot(used, 400)
    await boot(await volume("empty-copy", source=used), 400)
    await demo.call("POST", f"{installer}/os-volume_attachments", {"volumeAttachment": {"volumeId": used}})
    await demo.call("DELETE", f"{installer}/os-volume_attachments/{used}")
    backup = (await demo.call("POST", "/volume/v3/backups", {"backup": {"volume_id": used}}))["backup"]["id"]
    await demo.settle()
    await demo.call("POST", f"/volume/v3/backups/{backup}/restore", {"restore": {"volume_id": restored}})
    others = [await volume("copy", source=used), await volume("new", backup=backup), await volume("x", bootable=True)]
    await demo.settle()
    assert (await demo.call("GET", f"{VOLUMES}/{used}"))["volume"]["bootable"] == "false"
    for key in (used, restored, *others):
        await boot(key, 202)

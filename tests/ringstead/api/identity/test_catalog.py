"""Catalog entries for services that run elsewhere."""

from __future__ import annotations

import pytest

from tests.ringstead.api.identity.support import SYSTEM, Caller

pytestmark = pytest.mark.slow


async def urls(root: Caller, name: str = "alice", scope: object = None) -> list[str]:
    """Those of the service `dns` in a new token."""
    catalog = (await root.login(name, scope)).token["catalog"]
    return [one["url"] for service in catalog if service["type"] == "dns" for one in service["endpoints"]]


async def test_tokens_list_the_enabled_entries(root: Caller) -> None:
    """URLs get the token's project, and deleting a service deletes its endpoints."""
    service = (await root("POST services", type="dns"))["id"]
    place = {"service_id": service, "interface": "public", "region": "north"}
    endpoint = (await root("POST endpoints", **place, url="https://dns.example.com/$(project_id)s"))["id"]
    assert (await urls(root), await urls(root, "root", SYSTEM)) == (["https://dns.example.com/demo"], [])
    for path in (f"endpoints/{endpoint}", f"services/{service}"):
        await root(f"PATCH {path}", enabled=False)
        assert await urls(root) == []
        await root(f"PATCH {path}", enabled=True)
    assert await root.status("DELETE regions/north") == 403
    await root(f"DELETE services/{service}")
    assert await root(f"GET endpoints?service_id={service}") == []
    await root("POST regions", id="inner", parent_region_id="north")
    await root("DELETE regions/north")
    assert [one["id"] for one in await root("GET regions")] == ["one"]


async def test_entries_that_are_refused(root: Caller) -> None:
    """The built-in entries can't be changed or get a rival, and no entry points at nothing."""
    dns, swift = [(await root("POST services", type=kind))["id"] for kind in ("dns", "object-store")]
    good = {"service_id": dns, "interface": "public", "url": "https://example.com", "region_id": "one"}
    await root("POST regions", id="outer")
    await root("POST regions", id="inner", parent_region_id="outer")
    for request, fields, status in (
        ("POST endpoints", good, 201),
        ("POST endpoints", good | {"service_id": swift, "region_id": "inner"}, 201),
        ("POST endpoints", good | {"service_id": swift}, 409),
        (f"PATCH services/{dns}", {"type": "identity"}, 409),
        ("POST endpoints", good | {"service_id": "identity"}, 403),
        ("PATCH services/identity", {"enabled": False}, 403),
        ("DELETE endpoints/object-store-public", {}, 403),
        ("DELETE regions/one", {}, 403),
        ("DELETE regions/outer", {}, 403),
        ("POST regions", {"id": "one"}, 409),
        ("POST regions", {"parent_region_id": "nowhere"}, 404),
        ("PATCH regions/outer", {"parent_region_id": "inner"}, 400),
        ("POST endpoints", good | {"service_id": "nothing"}, 400),
        ("POST endpoints", good | {"region_id": "nowhere"}, 400),
        ("POST endpoints", good | {"interface": "secret"}, 400),
        ("POST endpoints", good | {"url": "example.com"}, 400),
        ("POST endpoints", good | {"url": "https://example.com/$(password)s"}, 400),
    ):
        assert await root.status(request, **fields) == status, (request, fields)

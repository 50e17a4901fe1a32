"""Attributes that Keystone does not know, and its smaller rules for names, statuses and paths."""

from __future__ import annotations

import pytest

from proxy.identity import identity as identity_module
from proxy.identity import projects
from ringstead.api.identity import forms
from tests.ringstead.api.identity.support import Caller

pytestmark = pytest.mark.slow
EXTRA = {"department": "physics", "project_id": "ops", "rooms": [1, {"floor": 2.5}], "visitor": False}


async def test_extra_attributes_are_kept_and_merged(root: Caller) -> None:
    """On every entity that has them in Keystone. Null removes one, and too many change nothing. The ID may be repeated."""
    service = (await root("POST services", type="dns"))["id"]
    for plural, fields in {
        **{plural: {"name": "new"} for plural in ("users", "groups", "projects", "domains", "roles")},
        "regions": {"id": "north"},
        "services": {"type": "ntp"},
        "endpoints": {"service_id": service, "interface": "public", "url": "https://dns.test"},
    }.items():
        made = await root(f"POST {plural}", **fields, **EXTRA)
        path = f"{plural}/{made['id']}"
        assert made.items() >= EXTRA.items()
        assert made in await root(f"GET {plural}")
        changed = await root(f"PATCH {path}", rooms=None, floor=3)
        assert changed == {name: value for name, value in made.items() if name != "rooms"} | {"floor": 3}
        assert await root.status(f"PATCH {path}", name="renamed", notes="x" * 4090) == 400
        assert await root.status(f"PATCH {path}", links={"self": "elsewhere"}) == 400
        assert await root(f"GET {path}") == changed
        assert await root.status(f"PATCH {path}", id="other") == 400
        assert await root(f"PATCH {path}", id=made["id"]) == changed


async def test_what_looks_like_a_feature_is_no_attribute(root: Caller) -> None:
    """A group that shows `enabled: false` would still give its roles. Deep nesting could not be shown again."""
    deep: list = []
    for _ in range(300):
        deep = [deep]
    for plural, fields in (("groups", {"enabled": False}), ("roles", {"domain_id": "default"}), ("users", {"a": deep})):
        assert await root.status(f"POST {plural}", name="new", **fields) == 400


async def test_attributes_wait_for_the_end_of_the_upgrade(root: Caller, monkeypatch) -> None:
    """Release 0.3 would take the record for damaged."""
    monkeypatch.setattr(identity_module, "has_format_4", lambda _: False)
    assert "upgrade finish" in (await root.send("PATCH users/lab:bob", {"user": EXTRA})).text
    await root("PATCH users/lab:bob", department=None)


async def test_a_description_has_one_line_until_the_end_of_the_upgrade(root: Caller, monkeypatch) -> None:
    """A node of release 0.3 could otherwise not disable the project."""
    assert (await root("POST projects", name="new", description="a\nb"))["description"] == "a\nb"
    monkeypatch.setattr(forms, "has_format_4", lambda _: False)
    assert (await root("POST projects", name="old", description="a\nb"))["description"] == "a b"


async def test_other_front_ends_are_refused_a_second_line_until_then(root: Caller, monkeypatch) -> None:
    """The command and the console pass the text on as it is."""
    monkeypatch.setattr(identity_module, "has_format_4", lambda _: False)
    assert await root.status("POST projects", name="new", description="a\nb") == 400
    assert await root.status("PATCH projects/lab", description="a\tb") == 400


@pytest.mark.parametrize("plural", ["projects", "domains"])
async def test_only_new_names_are_limited(root: Caller, monkeypatch, plural: str) -> None:
    """What an earlier release has named can still be changed and renamed."""
    with monkeypatch.context() as patch:
        patch.setattr(projects, "NAME_CHARS_MAX", 120)
        path = f"{plural}/{(await root(f'POST {plural}', name='o' * 100))['id']}"
    assert await root.status(f"POST {plural}", name="n" * 65) == 400
    assert await root.status(f"PATCH {path}", name="n" * 65) == 400
    await root(f"PATCH {path}", name="o" * 100, description="kept")
    await root(f"PATCH {path}", name="n" * 64)


async def test_small_answers_are_as_keystones(root: Caller) -> None:
    """A path may end in a slash, an enabled domain is protected, and an endpoint's `enabled` is no text."""
    assert await root("GET OS-TRUST/trusts/") == []
    assert (await root("GET users/lab:bob/"))["name"] == "bob"
    assert await root.status(f"DELETE domains/{(await root('POST domains', name='new'))['id']}") == 403
    endpoint = {
        "service_id": (await root("POST services", type="dns"))["id"],
        "interface": "public",
        "url": "https://a",
    }
    assert await root.status("POST endpoints", **endpoint, enabled="True") == 400

"""Renaming users and projects."""

from __future__ import annotations

import pytest
import trio

from proxy.identity.users import Conflict
from tests.ringstead.api.identity.support import Caller, project
from tests.ringstead.api.support import PASSWORD

pytestmark = pytest.mark.slow


async def test_only_the_name_changes(root: Caller) -> None:
    """The new names work for a login and the old ones don't. IDs, the Swift account and tokens stay."""
    before = await root.login("alice")
    assert (await root("PATCH users/demo:alice", name="alicia"))["name"] == "alicia"
    assert (await root("PATCH projects/demo", name="shop"))["name"] == "shop"
    token = (await root.login("alicia", project("shop"))).token
    names = [(token[kind]["id"], token[kind]["name"]) for kind in ("user", "project")]
    assert (names, token["catalog"]) == ([("demo:alice", "alicia"), ("demo", "shop")], before.token["catalog"])
    assert await before.is_valid()
    for name, scope, status in (
        ("alice", project("shop"), 401),
        ("alicia", project("demo"), 401),
        ("demo:alice", {"project": {"id": "demo"}}, 201),
    ):
        assert await root.login_status(name, scope) == status
    assert [one["id"] for one in await root("GET users?name=alicia")] == ["demo:alice"]
    assert [one["id"] for one in await root("GET projects?name=shop")] == ["demo"]
    await root("PATCH users/demo:alice", name="alice")
    await root("PATCH projects/demo", name="demo")
    assert [await root.login_status(name, project("demo")) for name in ("alice", "alicia")] == [201, 401]


@pytest.mark.parametrize(
    ("kind", "renamed", "other", "first"),
    [("users", "demo:alice", "lab:bob", "alice"), ("projects", "demo", "lab", "demo")],
)
async def test_nobody_takes_anothers_name(root: Caller, kind: str, renamed: str, other: str, first: str) -> None:
    """The first and the present name are taken, also in a race. One in between is free again."""
    for name in ("second", "third"):
        await root(f"PATCH {kind}/{renamed}", name=name)
    for name in (first, "third"):
        assert (
            await root.status(f"POST {kind}", name=name) == await root.status(f"PATCH {kind}/{other}", name=name) == 409
        )
    with pytest.raises(Conflict):
        await root.api.backend.identity.add_user("third", "third")
    assert await root.status(f"PATCH {kind}/{other}", name="ops:root") == 400
    assert await root.status(f"POST {kind}", name="second") == 201
    statuses = []

    async def rename(key: str) -> None:
        statuses.append(await root.status(f"PATCH {kind}/{key}", name="wanted"))

    async with trio.open_nursery() as nursery:
        for key in (renamed, other):
            nursery.start_soon(rename, key)
    assert sorted(statuses) == [200, 409]


async def test_a_name_ends_with_its_user(root: Caller) -> None:
    """A later user with the same ID does not inherit it, even if the deletion died half-way."""
    identity = root.api.backend.identity
    await root("PATCH users/demo:alice", name="alicia")
    await identity.remove_user("demo:alice")
    await identity.add_user("demo", "alice", password=PASSWORD)
    assert [await root.login_status(name) for name in ("alice", "alicia")] == [201, 401]
    await root("PATCH users/lab:bob", name="alicia")
    assert (await root.login("alicia")).token["user"]["id"] == "lab:bob"
    for user in ("demo:alice", "lab:bob"):
        await root(f"DELETE users/{user}")
    assert not (await identity.registry()).user_names


async def test_a_refused_change_renames_nothing(root: Caller) -> None:
    """The other fields are checked before the name changes, and the name before they do."""
    for path, wrong, status in (
        ("users/demo:alice", {"default_project_id": "nothing"}, 404),
        ("users/demo:alice", {"password": ""}, 400),
        ("users/demo:alice", {"name": "bob", "enabled": False}, 409),
        ("projects/demo", {"tags": ["a/b"]}, 400),
        ("projects/demo", {"name": "lab", "enabled": False}, 409),
    ):
        before = await root(f"GET {path}")
        assert await root.status(f"PATCH {path}", **{"name": "other"} | wrong) == status
        assert await root(f"GET {path}") == before


async def test_a_login_with_a_projects_old_name_says_so(root: Caller) -> None:
    """Only to somebody who knows the password."""
    await root("PATCH projects/demo", name="shop")
    for password in (PASSWORD, "wrong"):
        answer = await root.try_login(project("demo"), "password", {"user": {"name": "alice", "password": password}})
        assert (answer.status_code, "renamed" in answer.text) == (401, password == PASSWORD)

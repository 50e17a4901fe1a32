"""Roles, projects and groups as S3, Swift and IAM feel them, at a proxy that did not make the change."""

from __future__ import annotations

import itertools
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio

from proxy.identity.identity import KNOWN_S
from proxy.identity.logins import Logins
from proxy.identity.members import Members
from proxy.identity.profiles import Assignment, ProjectRole
from proxy.identity.projects import Projects
from proxy.identity.registry import Project
from proxy.identity.user_store import ACCOUNT, USERS
from proxy.identity.users import Conflict, NotFound, UnknownAccessKey, with_profile
from tests.proxy.iam.client import Caller, Proxy, allow, trusting
from tests.support.small_cluster import small_cluster

READER, MEMBER, ADMIN = ProjectRole.READER, ProjectRole.MEMBER, ProjectRole.ADMIN


class World:
    """Changes are made in one process, and requests go to another."""

    owner: Caller

    def __init__(self, store) -> None:
        self.identity, self.proxy = Proxy(store).identity, Proxy(store)
        self.members, self.projects = Members(self.identity), Projects(self.identity)

    def wait(self) -> None:
        """Let the proxy's caches expire."""
        self.proxy.ahead_s += KNOWN_S

    async def token(self, name: str, project: str) -> dict[str, str]:
        """Swift's header with a token of the Identity API."""
        logins = Logins(self.identity)
        return {"x-auth-token": logins.text(await logins.by_password(name, "pw", client=None, project=project))}


@pytest.fixture
async def world() -> AsyncIterator[World]:
    """The project `main` with an owner and the object /bucket/a."""
    async with small_cluster(devices=1) as small:
        world = World(small.store)
        world.owner = await world.proxy.owner("main")
        assert await world.owner.can("PUT", "/bucket")
        assert await world.owner.can("PUT", "/bucket/a")
        yield world


async def test_a_reader_changes_nothing(world: World) -> None:
    """A reader reads by S3 and Swift, and gets no write from an ACL, a copy, a temporary URL's key or IAM."""
    made = await world.identity.add_user("main", "rita", password="pw", role=READER)
    await world.identity.set_password("main:owner", "pw")
    swift, account = world.proxy.swift, "/v1/AUTH_main"
    owner, token = await world.token("owner", "main"), await world.token("rita", "main")
    keys = {"x-account-meta-temp-url-key": "k3y", "x-container-meta-temp-url-key": "k3y", "x-container-write": "*:*"}
    for path in (account, f"{account}/bucket"):
        assert (await swift("POST", path, owner | keys)).status == 204
        assert "k3y" in (await swift("GET", path, owner)).headers.values()
        seen = await swift("GET", path, token)
        assert seen.status == 200
        assert "k3y" not in seen.headers.values()
        assert (await swift("POST", path, token)).status == 403
    for method, more in (("PUT", {}), ("POST", {}), ("DELETE", {}), ("COPY", {"destination": "bucket/b"})):
        assert (await swift(method, f"{account}/bucket/a", token | more)).status == 403
    assert b"bucket/a, 403" in (await swift("POST", f"{account}?bulk-delete", token, b"bucket/a")).body
    assert (await swift("GET", f"{account}/bucket/a", token)).status == 200
    rita = Caller(world.proxy, made.access_key, made.secret_key)
    for caller in (rita, await rita.session("GetSessionToken")):
        assert [await caller.can(method, "/bucket/a") for method in ("GET", "PUT", "DELETE")] == [True, False, False]
    assert await rita.error("CreateUser", UserName="more") == "AccessDenied"


async def test_a_key_stays_in_its_project(world: World) -> None:
    """A guest's key reaches neither their home project, nor its keys, nor what a namesake was granted."""
    home = await world.proxy.owner("other")
    assert await home.can("PUT", "/private")
    await world.identity.store.create_container("AUTH_third", b"box", {})
    await world.identity.add_user("third", "tom", password="pw")
    granted = await world.token("tom", "third") | {"x-container-read": "main:owner"}
    assert (await world.proxy.swift("POST", "/v1/AUTH_third/box", granted)).status == 204
    await world.members.set_user_role("other:owner", "main", MEMBER, present=True)
    guest = Caller(world.proxy, *await world.identity.add_access_key("other:owner", project="main"))
    new = (await guest("CreateAccessKey"))["AccessKey"]
    assert len((await guest("ListAccessKeys"))["AccessKeyMetadata"]) == 2
    for caller in (guest, Caller(world.proxy, new["AccessKeyId"], new["SecretAccessKey"])):
        assert await caller.can("PUT", "/bucket/b")
        assert not await caller.can("GET", "/private")
    await world.identity.set_password("other:owner", "pw")
    assert (
        await world.proxy.swift("GET", "/v1/AUTH_third/box", await world.token("other:owner", "main"))
    ).status == 403


async def test_a_disabled_project_stops_all_its_callers(world: World) -> None:
    """Owners, IAM users and sessions of its roles are refused until it is enabled again."""
    stranger = await world.proxy.owner("other")
    role = await world.owner.role("all", trusting("other"), allow("s3:*"))
    callers = (world.owner, await world.owner.user("app", allow("s3:*")), await stranger.session(**role))
    for enabled in (True, False, True):
        await world.projects.update("main", enabled=enabled)
        world.wait()
        assert [await caller.can("GET", "/bucket/a") for caller in callers] == [enabled] * 3


async def test_a_demotion_ends_assumed_roles(world: World) -> None:
    """A member who becomes a reader can't go on writing with an earlier session."""
    session = await world.owner.session(**await world.owner.role("all", trusting("main"), allow("s3:*")))
    assert await session.can("PUT", "/bucket/a")
    await world.members.set_user_role("main:owner", "main", READER, present=True)
    await world.members.set_user_role("main:owner", "main", MEMBER, present=False)
    world.wait()
    assert not await session.can("PUT", "/bucket/a")


async def test_a_new_project_inherits_nothing(world: World) -> None:
    """Only an empty project can be deleted, and its roles and keys go with it."""
    group = await world.members.create_group("staff")
    await world.members.set_group_role(group.id, "main", MEMBER, present=True)
    with pytest.raises(Conflict, match="buckets"):
        await world.projects.delete("main")
    assert await world.owner.can("DELETE", "/bucket/a")
    assert await world.owner.can("DELETE", "/bucket")
    await world.identity.store.update_account("AUTH_main", {"meta:temp-url-key": "k3y"})
    await world.projects.delete("main")
    assert [project.name for project in await world.projects.all()] == ["default"]
    await world.projects.create(Project("main"))
    assert await world.members.grants() == []
    assert await world.identity.list_access_keys() == []
    assert not (await world.identity.store.head_account("AUTH_main")).metadata.get("meta:temp-url-key")


def before_call(monkeypatch, target, method: str, number: int, other) -> None:
    """Run `other` right before the method's call of that number."""
    original, calls = getattr(target, method), itertools.count(1)

    async def stalled(*arguments):
        if next(calls) == number:
            await other()
        return await original(*arguments)

    monkeypatch.setattr(target, method, stalled)


@pytest.mark.parametrize(
    ("holder", "write", "number"),
    [
        ("user_id", "change_registry", 1),
        ("user_id", "change_profile", 1),
        ("user_id", "change_profile", 2),
        ("group_id", "change_registry", 2),
    ],
)
async def test_a_grant_that_a_deletion_overtakes_is_refused(world: World, monkeypatch, holder, write, number) -> None:
    """Whichever of its writes stalls, it leaves no role and does not bring the project back."""
    await world.projects.create(Project("old"))
    key = "main:owner" if holder == "user_id" else (await world.members.create_group("staff")).id
    before_call(monkeypatch, world.identity, write, number, lambda: world.projects.delete("old"))
    with pytest.raises(NotFound):
        await world.members.set_role("old", "member", present=True, **{holder: key})
    assert [grant.project for grant in await world.members.grants()] == ["main"]
    assert not await world.identity.users.has_project("old")


async def test_a_grant_during_a_deletion_ends_with_the_project(world: World, monkeypatch) -> None:
    """It comes just before the project is marked."""
    await world.projects.create(Project("old"))
    grant = partial(world.members.set_user_role, "main:owner", "old", MEMBER, present=True)
    before_call(monkeypatch, world.identity, "change_registry", 2, grant)
    await world.projects.delete("old")
    assert [grant.project for grant in await world.members.grants()] == ["main"]


async def test_a_role_that_an_earlier_release_left_reaches_no_new_project(world: World) -> None:
    """Creating the project removes the role. A creation that is refused removes nothing."""
    roles = (Assignment("main", MEMBER), Assignment("old", MEMBER))
    await world.identity.change_profile("main:owner", partial(with_profile, assignments=roles))
    await world.projects.create(Project("old"))
    with pytest.raises(Conflict):
        await world.projects.create(Project("main"))
    assert [grant.project for grant in await world.members.grants()] == ["main"]


@pytest.mark.medium
async def test_random_changes_against_a_model(world: World) -> None:
    """After every change a key has the model's role, and the fields that version 0.1 reads give no more."""
    made, random = await world.identity.add_user("main", "ada"), Random(16)
    group = (await world.members.create_group("staff")).id
    changes = {
        "user": lambda on: world.members.update_user("main:ada", enabled=on),
        "project": lambda on: world.projects.update("main", enabled=on),
        "group": lambda on: world.members.set_membership("main:ada", group, present=on),
    }
    roles = (ProjectRole.GUEST, READER, MEMBER, ProjectRole.SERVICE, ADMIN)
    for role in roles:
        changes[role] = lambda on, role=role: world.members.set_user_role("main:ada", "main", role, present=on)
        changes[f"group {role}"] = lambda on, role=role: world.members.set_group_role(group, "main", role, present=on)
    state, seen = {"user", "project", MEMBER}, set()
    for _ in range(300):
        what = random.choice(list(changes))
        on = random.random() < (0.8 if what in ("user", "project") else 0.25)
        with suppress(NotFound):
            await changes[what](on)
        state = state | {what} if on else state - {what}
        held = [role for role in ProjectRole if role in state or {"group", f"group {role}"} <= state]
        expected = held[-1] if held and {"user", "project"} <= state else None
        world.wait()
        actual = None
        with suppress(UnknownAccessKey):
            actual = (await world.proxy.identity.by_access_key(made.access_key))[0].role
        assert actual is expected, state
        seen.add(actual)

        old = json.loads((await world.identity.store.read_object(ACCOUNT, USERS, b"main:ada"))[1])
        stamp = (await world.identity.show_user("main:ada")).stamp.hex()
        is_owner = expected is not None and any(MEMBER in role.implied for role in ProjectRole if role in state)
        assert [bool(old["keys"]), bool(old["password"]["hash"]), old["stamp"] == stamp] == [is_owner] * 3, state
        assert expected is ADMIN or not old["admin"]
    assert seen == {None, *roles}


async def test_parallel_clients_read_their_own_writes(world: World) -> None:
    """As with Terraform, which creates ten things at once and reads each back."""

    async def set_up(name: str) -> None:
        group = await world.members.create_group(name)
        await world.members.set_membership("main:owner", group.id, present=True)
        await world.projects.create(Project(name, "described"))
        assert (await world.projects.get(name)).description == "described"
        await world.members.set_group_role(group.id, name, READER, present=True)

    async with trio.open_nursery() as nursery:
        for number in range(10):
            nursery.start_soon(set_up, f"p{number}")
    assert len(await world.members.grants(effective=True)) == 11


async def test_a_second_list_of_users_reads_no_record_again(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also when there are more users than other caches hold."""
    monkeypatch.setattr("proxy.store.cache.ENTRIES_MAX", 1)
    await world.identity.add_user("main", "ada")
    first, second = await world.identity.users.all(), await world.identity.users.all()
    assert [one is other for one, other in zip(first, second, strict=True)] == [True, True]

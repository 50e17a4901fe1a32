"""Requests that stall or fail while their project is deleted and created again."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from types import SimpleNamespace

import pytest

from proxy.identity.identity import Identity
from proxy.identity.registry import Project
from proxy.identity.users import Conflict, NotFound
from proxy.store.model import Unavailable
from tests.proxy.identity.test_roles import World, before_call
from tests.support.small_cluster import small_cluster


@pytest.fixture
async def world() -> AsyncIterator[World]:
    """The project `old`, which exists through its member Ada."""
    async with small_cluster(devices=1) as small:
        world = World(small.store)
        await world.identity.add_user("old", "ada")
        yield world


async def set_role(world: World, role: str = "member", present: bool = True) -> None:
    await world.members.set_role("old", role, user_id="old:ada", present=present)


async def replace_project(world: World) -> None:
    await world.projects.delete("old")
    await world.projects.create(Project("old", "later"))
    await set_role(world)


REQUESTS = {
    "grant": partial(set_role, role="admin"),
    "revoke": partial(set_role, present=False),
    "delete": lambda world: world.projects.delete("old"),
    "update": lambda world: world.projects.update("old", description="earlier"),
}


@pytest.mark.parametrize(
    ("kind", "write", "number"),
    [
        ("grant", "change_profile", 1),
        ("grant", "change_profile", 2),
        ("revoke", "change_profile", 1),
        ("delete", "change_profile", 1),
        *(("delete", "change_registry", number) for number in (1, 2, 3)),
        ("update", "change_registry", 2),
    ],
)
async def test_a_stalled_request_leaves_the_later_project_alone(world: World, monkeypatch, kind, write, number) -> None:
    """The user has the same role in both projects, so the roles alone don't tell them apart."""
    await replace_project(world)
    before_call(monkeypatch, world.identity, write, number, partial(replace_project, world))
    with pytest.raises(NotFound):
        await REQUESTS[kind](world)
    assert [grant.role for grant in await world.members.grants()] == ["member"]
    later = await world.projects.get("old")
    assert (later.description, later.state) == ("later", "enabled")


async def test_a_stalled_grant_does_not_bring_back_an_unlisted_project(world: World, monkeypatch) -> None:
    """The registry lacks the project both before and after its deletion."""
    before_call(monkeypatch, world.identity, "change_registry", 1, partial(world.projects.delete, "old"))
    with pytest.raises(Conflict):
        await set_role(world)
    assert not await world.identity.users.has_project("old")


async def test_an_interrupted_deletion_keeps_the_name_and_refuses_grants(world: World) -> None:
    """Roles can still be revoked, and repeating the deletion finishes it."""

    async def fail() -> None:
        raise Unavailable("the controller is down")

    group = await world.members.create_group("staff")
    with pytest.raises(Unavailable):
        await world.projects.delete("old", fail)
    assert (await world.projects.get("old")).state == "deleting"
    for refused in (
        partial(set_role, world),
        partial(world.members.set_role, "old", "member", group_id=group.id, present=True),
        partial(world.identity.add_user, "old", "bob"),
        partial(world.projects.create, Project("old")),
    ):
        with pytest.raises(Conflict):
            await refused()
    await set_role(world, present=False)
    await replace_project(world)


async def test_a_degraded_listing_does_not_show_that_a_project_is_empty() -> None:
    """The only device of its account that answers has missed its bucket."""
    async with small_cluster(devices=12, local=False) as small:
        world = World(small.store)
        await world.identity.add_user("old", "ada")
        await small.store.create_container("AUTH_old", b"first", {})
        await small.store.delete_container("AUTH_old", b"first")
        behind, *others = small.primaries(b"/AUTH_old")
        await small.stop(behind)
        await small.store.create_container("AUTH_old", b"missed", {})
        await small.start(behind)
        await small.stop(*others)
        with pytest.raises(Unavailable, match="no buckets"):
            await world.projects.check_deletable("old")


async def test_backups_that_stop_a_deletion_are_named(world: World) -> None:
    """Members can't delete that bucket, so the refusal says what does."""
    await world.identity.store.create_container("AUTH_old", b"database-1", {})
    with pytest.raises(Conflict, match="ringstead database purge"):
        await world.projects.check_deletable("old")


async def test_a_bucket_that_is_created_meanwhile_stops_the_deletion(world: World) -> None:
    """A later project would inherit it. Enabling the project makes it usable again."""
    with pytest.raises(Conflict, match="still has buckets"):
        await world.projects.delete("old", partial(world.identity.store.create_container, "AUTH_old", b"late", {}))
    assert (await world.projects.update("old", description="kept")).state == "deleting"
    assert (await world.projects.update("old", enabled=True)).state == "enabled"
    await set_role(world)
    assert [grant.role for grant in await world.members.grants()] == ["member"]


async def test_a_server_that_is_created_meanwhile_stops_the_deletion(world: World, monkeypatch) -> None:
    """The cloud is asked again after the members have lost their roles."""
    servers = []

    async def create_server() -> None:
        servers.append("late")

    async def clear_cloud() -> None:
        if servers:
            raise Conflict("still has servers")

    before_call(monkeypatch, world.identity, "change_profile", 1, create_server)
    with pytest.raises(Conflict, match="still has servers"):
        await world.projects.delete("old", clear_cloud)
    assert (await world.projects.get("old")).state == "deleting"


async def test_a_cancelled_deletion_stops(world: World) -> None:
    """It was stalled, not dead."""
    with pytest.raises(NotFound, match="cancelled"):
        await world.projects.delete("old", partial(world.projects.update, "old", enabled=True))
    assert [grant.role for grant in await world.members.grants()] == ["member"]


async def test_a_stalled_deletion_does_not_enable_another_project(world: World, monkeypatch) -> None:
    """It has read the registry before that project was disabled."""
    owner = await world.proxy.owner("other")

    async def overtake() -> None:
        await world.projects.delete("old")
        await world.projects.update("other", enabled=False)

    before_call(monkeypatch, world.projects, "_mark_users", 1, overtake)
    with pytest.raises(NotFound):
        await world.projects.delete("old")
    world.wait()
    assert not await owner.can("PUT", "/bucket")


async def test_a_stalled_update_does_not_rename_the_later_project(world: World, monkeypatch) -> None:
    """The renaming is for the generation that the update began with."""
    before_call(monkeypatch, world.identity, "change_registry", 2, partial(replace_project, world))
    with pytest.raises(NotFound):
        await world.projects.update("old", new_name="new")
    assert (await world.projects.get("old")).current_name == "old"


async def test_a_project_can_be_deleted_from_a_full_registry(world: World, monkeypatch) -> None:
    """The mark makes the registry larger at first."""
    await world.projects.register("old")
    monkeypatch.setattr("proxy.identity.registry.REGISTRY_BYTES_MAX", 1)
    await world.projects.delete("old")
    assert not await world.identity.users.has_project("old")


def test_an_outage_is_not_taken_for_an_earlier_format() -> None:
    """The devices could be back for the write, which would then not be fenced."""
    cluster = SimpleNamespace(replicas={0: SimpleNamespace(client=SimpleNamespace(connected=False))})
    with pytest.raises(Unavailable):
        Identity.can_fence(SimpleNamespace(store=SimpleNamespace(cluster=cluster)))

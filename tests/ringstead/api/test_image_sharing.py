"""Who can use another project's image: members, community images, deactivation, owners and chosen IDs."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import httpx
import pytest

from proxy.identity.projects import Projects
from proxy.identity.registry import Project
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records import store
from scheduler.records.compute.deleted_images import DeletedImageRecord
from scheduler.records.tables import IMAGES as IMAGES_TABLE
from scheduler.requests import images
from scheduler.requests.images import SetFlavorAccess, ShowImage
from scheduler.requests.projects import ClearProject
from scheduler.requests.server_changes import RebuildServer, RescueServer
from scheduler.requests.servers import CreateServer
from scheduler.requests.volumes import CreateVolume
from scheduler.service.image import image_members
from scheduler.service.service import Caller
from tests.proxy.identity.test_roles import before_call
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_image import DISK, IMAGES, patch, queue, upload

pytestmark = pytest.mark.slow

BOB = Caller("bob", "other")


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ServedApi]:
    """With the cloud's own image `debian`."""
    async with served_api(tmp_path) as served:
        yield served


async def uploaded(client: httpx.AsyncClient, name: str, **fields: object) -> tuple[str, str]:
    """The path and the ID of a new active image."""
    image = await queue(client, name, **fields)
    assert (await upload(client, image, DISK)).status_code == 204
    return image, image.rpartition("/")[2]


async def listed(client: httpx.AsyncClient, query: str = "") -> list[str]:
    """The names, without the cloud's own image."""
    return sorted(each["name"] for each in (await client.get(f"{IMAGES}?{query}")).json()["images"] if each["owner"])


async def refusals_of_bob(api: ServedApi, image_id: str) -> list[str]:
    """Of each request that makes a disk from the image. He has the server `web`."""
    found = []
    for request in (
        CreateServer(NewServer("new", "other", "small", image_id)),
        RebuildServer("web", "other", image=image_id),
        RescueServer("web", "other", image=image_id),
        CreateVolume("new", "other", image=image_id),
    ):
        with pytest.raises(ServiceError) as caught:
            await api.cloud.service.ask(BOB, request)
        found.append(str(caught.value))
    return found


async def test_a_member_uses_an_image_only_while_it_is_shared(api: ServedApi) -> None:
    """It boots and downloads it but can't change it, and loses it to `private`, deactivation and removal."""
    alice, bob, eve = await api.user(), await api.user("other", "bob"), await api.user("third", "eve")
    image, image_id = await uploaded(alice, "mine")
    assert (await bob.get(image)).status_code == 404
    assert (await alice.post(f"{image}/members", json={"member": "other"})).json()["status"] == "pending"
    await api.cloud.service.ask(BOB, CreateServer(NewServer("web", "other", "small", image_id)))
    await api.cloud.idle()
    assert api.cloud.disk("web root").startswith(DISK)
    assert ((await bob.get(f"{image}/file")).content, (await eve.get(f"{image}/file")).status_code) == (DISK, 404)
    assert await patch(bob, image, ("replace", "/name", "his")) == 403
    for answer in (
        await bob.delete(image),
        await bob.post(f"{image}/members", json={"member": "third"}),
        await bob.post(f"{image}/members", json={"member": "absent"}),
        await bob.delete(f"{image}/members/other"),
        await bob.post(f"{image}/actions/deactivate"),
        await upload(bob, image, DISK),
    ):
        assert answer.status_code == 403

    await alice.post(f"{image}/actions/deactivate")
    assert all("deactivated" in each for each in await refusals_of_bob(api, image_id))
    await alice.post(f"{image}/actions/reactivate")
    await patch(alice, image, ("replace", "/visibility", "private"))
    assert all("there is no image" in each for each in await refusals_of_bob(api, image_id))
    assert (await alice.get(f"{image}/members")).status_code == 403
    await patch(alice, image, ("replace", "/visibility", "shared"))
    assert (await bob.get(image)).status_code == 200
    assert (await alice.delete(f"{image}/members/other")).status_code == 204
    assert all("there is no image" in each for each in await refusals_of_bob(api, image_id))
    assert (await bob.get(f"{image}/file")).status_code == 404


async def test_an_offer_reaches_lists_and_names_only_once_it_is_accepted(
    api: ServedApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the member accepts, sees no other member, and leaves no membership to a later project of its name."""
    alice, bob, _ = await api.user(), await api.user("other", "bob"), await api.user("third", "eve")
    image, image_id = await uploaded(alice, "mine")
    monkeypatch.setattr(image_members, "MEMBERS_MAX", 2)
    for member, status in (("other", 200), ("other", 409), ("absent", 400), ("third", 200), ("demo", 413)):
        assert (await alice.post(f"{image}/members", json={"member": member})).status_code == status
    assert (await listed(bob), await listed(bob, "visibility=shared&member_status=pending")) == ([], ["mine"])
    with pytest.raises(ServiceError, match="there is no image"):
        await api.cloud.service.ask(BOB, ShowImage("mine"))
    for client, member, word, status in (
        (alice, "other", "accepted", 403),
        (bob, "third", "accepted", 404),
        (bob, "other", "maybe", 400),
        (bob, "other", "accepted", 200),
    ):
        assert (await client.put(f"{image}/members/{member}", json={"status": word})).status_code == status
    assert (await listed(bob), await listed(bob, "member_status=rejected")) == (["mine"], [])
    assert (await api.cloud.service.ask(BOB, ShowImage("mine"))).record.id == image_id
    assert [len((await each.get(f"{image}/members")).json()["members"]) for each in (alice, bob)] == [2, 1]
    assert (await bob.get(f"{image}/members/third")).status_code == 404

    await patch(alice, image, ("replace", "/name", "debian"), ("replace", "/visibility", "private"))
    await api.cloud.ask(ClearProject("third"))
    await patch(alice, image, ("replace", "/visibility", "shared"))
    assert [each["member_id"] for each in (await alice.get(f"{image}/members")).json()["members"]] == ["other"]
    assert (await api.cloud.service.ask(BOB, ShowImage("debian"))).record.project == ""


@pytest.mark.parametrize("stalled", ["grant", "deletion"])
async def test_a_member_added_during_its_deletion_does_not_stay(api: ServedApi, monkeypatch, stalled: str) -> None:
    """A later project of that name would get the image."""
    root = await api.user("ops", "root", admin=True)
    await Projects(api.backend.identity).create(Project("old"))
    members = f"{await queue(root, 'mine')}/members"
    grant, delete = (
        partial(root.post, members, json={"member": "old"}),
        partial(root.delete, "/identity/v3/projects/old"),
    )
    if stalled == "grant":
        before_call(monkeypatch, images.AddImageMember, "perform", 1, delete)
        assert (await grant()).status_code == 400
    else:
        before_call(monkeypatch, Projects, "delete", 1, grant)
        assert (await delete()).status_code == 204
    assert (await root.get(members)).json()["members"] == []


async def test_a_stalled_membership_does_not_stay_with_a_later_project(api: ServedApi, monkeypatch) -> None:
    """A project of that name exists both before and after the member is stored."""
    root, projects = await api.user("ops", "root", admin=True), Projects(api.backend.identity)
    await projects.create(Project("old"))
    members = f"{await queue(root, 'mine')}/members"

    async def replace_project() -> None:
        await projects.delete("old")
        await projects.create(Project("old"))

    before_call(monkeypatch, images.AddImageMember, "perform", 1, replace_project)
    assert (await root.post(members, json={"member": "old"})).status_code == 400
    assert (await root.get(members)).json()["members"] == []


async def test_a_flavor_offered_during_a_deletion_is_withdrawn(api: ServedApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """As with an image, a later project of that name would get it."""
    root, flavors = await api.user("ops", "root", admin=True), "/compute/v2.1/flavors"
    await Projects(api.backend.identity).create(Project("old"))
    flavor = {"id": "own", "name": "ours", "ram": 320, "vcpus": 1, "disk": 0, "os-flavor-access:is_public": False}
    (await root.post(flavors, json={"flavor": flavor})).raise_for_status()
    before_call(monkeypatch, SetFlavorAccess, "perform", 1, partial(root.delete, "/identity/v3/projects/old"))
    assert (await root.post(f"{flavors}/own/action", json={"addTenantAccess": {"tenant": "old"}})).status_code == 400
    assert (await root.get(f"{flavors}/own/os-flavor-access")).json()["flavor_access"] == []


async def test_a_community_image_is_found_only_by_those_who_look(api: ServedApi) -> None:
    """Anybody uses it by its ID. The column that an earlier release reads says private."""
    alice, bob, root = await api.user(), await api.user("other", "bob"), await api.user("ops", "root", admin=True)
    image, _ = await uploaded(alice, "ours", visibility="community")
    assert [await listed(each) for each in (alice, bob, root)] == [["ours"], [], []]
    assert await listed(bob, "visibility=community&owner=demo") == await listed(bob, "visibility=all") == ["ours"]
    assert (await bob.get(f"{image}/file")).content == DISK
    assert (await bob.delete(image)).status_code == (await bob.get(f"{image}/members")).status_code == 403
    with pytest.raises(ServiceError, match="there is no image"):
        await api.cloud.service.ask(BOB, ShowImage("ours"))
    query = IMAGES_TABLE.select().where(IMAGES_TABLE.c.name == "ours")
    assert (await api.cloud.controller.read(lambda c: c.execute(query).one())).visibility == "private"


async def test_administrators_deactivate_and_give_away(api: ServedApi) -> None:
    """The owner can't undo the one or do the other."""
    alice, bob, root = await api.user(), await api.user("other", "bob"), await api.user("ops", "root", admin=True)
    (image, _), _ = await uploaded(alice, "mine"), await uploaded(bob, "mine")
    assert (await alice.post(f"{await queue(alice, 'empty')}/actions/deactivate")).status_code == 403
    await root.post(f"{image}/actions/deactivate")
    assert (await alice.get(image)).json()["status"] == "deactivated"
    assert [(await each.get(f"{image}/file")).status_code for each in (alice, root)] == [403, 200]
    for action in ("deactivate", "reactivate"):
        assert [(await each.post(f"{image}/actions/{action}")).status_code for each in (alice, root)] == [403, 204]
    assert [await patch(each, image, ("replace", "/owner", "other")) for each in (alice, root)] == [403, 200]
    assert ((await alice.get(image)).status_code, await listed(bob)) == (404, ["mine", "mine"])


async def test_a_chosen_id_works_once(api: ServedApi) -> None:
    """Also after its image is deleted, by this release or by one that keeps no record of it."""
    alice, chosen = await api.user(), str(uuid.UUID(int=7))

    async def status(image_id: str = chosen) -> int:
        return (await alice.post(IMAGES, json={"id": image_id})).status_code

    image, image_id = await uploaded(alice, "mine", id=chosen)
    assert (image_id, await status(), await status("7")) == (chosen, 409, 400)
    await api.cloud.create("web", image="mine")
    assert (await alice.delete(image)).status_code == 204
    await api.cloud.controller.read(lambda c: store.remove(c, DeletedImageRecord, chosen))
    assert await status() == 409
    unused = await queue(alice, "unused")
    await alice.delete(unused)
    assert await status(unused.rpartition("/")[2]) == 409

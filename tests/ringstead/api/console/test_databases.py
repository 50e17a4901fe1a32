"""The pages of managed databases, with the real engine and model guests."""

from __future__ import annotations

import html
import re
import shlex
from pathlib import Path
from urllib.parse import urlencode

import pytest

from proxy.identity.profiles import ProjectRole
from proxy.store.bucket_settings.settings import REPOSITORY
from ringstead.api.console.app import ROUTES
from ringstead.api.console.databases.timeline import moment_text, timeline
from ringstead.api.console.frame.inputs import Inputs
from scheduler.managed_databases.guest_protocol import Backup
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records import store
from scheduler.records.applications.databases import BaseBackup, RepositoryDescription, RepositoryRecord
from scheduler.records.types import ImageRecord, VolumeRecord, VolumeState
from scheduler.requests import databases
from scheduler.service.request_limits import ITEMS_MAX
from tests.ringstead.api.console.browser import ODD_NAME, ODD_NAME_SHOWN
from tests.ringstead.api.console.database_sample import DAY_S, served_databases
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api

TABS = ("show", "backups", "contents", "settings", "metrics", "log")
SHOP, BACKUPS, CONTENTS, SETTINGS = (f"/databases/{tab}?name=shop" for tab in TABS[:4])


def copied(done: dict) -> list[str]:
    return [html.unescape(each) for each in re.findall(r'data-copy="([^"]*)"', done["html"])]


@pytest.mark.parametrize("span_s", [0, 0.2, 7, 3600, 7 * DAY_S, 400 * DAY_S, 1e300])
def test_a_timeline_of_any_length_has_few_labels_and_its_marks_inside(span_s: float) -> None:
    """Backups outside the range have no mark, whatever times the guest reports."""
    first_s = 1_800_000_000.5
    repository = RepositoryRecord("id", "shop", "demo", "", RepositoryDescription(), first_s, first_s + span_s)
    bases = [BaseBackup(ended_s=at_s) for at_s in (-1, first_s - 60, first_s, 2e300)]
    drawn = timeline(repository, bases, (), Inputs([("moment", "noon")])).values
    assert 1 <= len(drawn["ticks"]) <= 6
    assert all(0 <= tick.percent <= 100 for tick in drawn["ticks"])
    assert [mark.percent for mark in drawn["marks"]] == [0]
    assert "is not a time" in drawn["problem"]


@pytest.mark.slow
async def test_no_page_offers_what_is_refused_for_a_part(tmp_path: Path) -> None:
    """Lists say whose part it is. An administrator may still switch and move it."""
    async with served_databases(tmp_path) as sample:
        record = (await sample.cloud.create("shop", is_public=True)).record
        member, admin = await new_visitor(sample.api), await new_visitor(sample.api, name="ann", admin=True)
        lists = ["/servers", "/volumes", "/backups", "/networks/security-groups", "/networks/floating-ips"]
        lists.append(f"/networks/show?name={record.network_id}")
        own = [f"/servers/{tab}?name={record.server_id}" for tab in ("show", "metrics", "log", "copies")]
        own += [f"/volumes/show?name={record.volume_id}", f"/networks/security-groups/show?name={record.group_id}"]

        async def offered(visitor) -> set[str]:
            pages = [(await visitor.client.get(f"/console{path}")).raise_for_status().text for path in lists + own]
            actions = re.findall(r'data-action="/console([^?"]+)\?name=([^&"]+)', "".join(pages))
            return {path for path, name in actions if name in record.part_ids}

        for path in lists:
            assert "Part of database" in await member.read(path), path
        for path in own:
            assert "part of a database instance, so change it there shop" in await member.read(path), path
        assert await offered(member) == set()
        verbs = ("stop", "reboot", "pause", "suspend", "cut", "reset", "migrate")
        assert await offered(admin) == {f"/servers/{verb}" for verb in verbs}
        assert "Console" not in await member.read(own[0])

        for path in ("/servers/create", "/backups/schedules/create"):
            form = (await member.get(path)).json()["html"]
            assert [each for each in (record.image_id, *record.part_ids) if each in form] == []
        assert "for databases" in await member.read("/images")
        await sample.cloud.controller.refresher.poll()
        assert "shop-db of database shop has a disk with a single copy. Use the ring" in await member.read("/")

        bucket = bucket_of(record.id)
        await sample.api.backend.store.containers.create_container(
            "AUTH_demo", bucket.encode(), {REPOSITORY: record.id}
        )
        assert "database backups" in await member.read("/buckets")
        assert "/buckets/delete?" not in (await member.get("/buckets")).text
        for tab in ("browse", "settings"):
            assert "backups of a database instance" in await member.read(f"/buckets/{tab}?bucket={bucket}")


@pytest.mark.slow
async def test_a_list_may_have_more_rows_than_a_request_has_ids(tmp_path: Path) -> None:
    async with served_databases(tmp_path) as sample:
        await sample.cloud.create("shop")

        def add_volumes(connection) -> None:
            for number in range(ITEMS_MAX):
                name = f"v{number}"
                store.add(connection, VolumeRecord(name, name, "demo", VolumeState.AVAILABLE, 1 << 30, 1.0))

        await sample.cloud.controller.tools.database.transact(add_volumes)
        member = await new_visitor(sample.api)
        assert "Part of database" in await member.read("/volumes")


@pytest.mark.slow
async def test_the_life_of_an_instance(tmp_path: Path) -> None:
    """Every button does what it says, and no password reaches the audit log."""
    async with served_databases(tmp_path) as sample:
        cloud, member = sample.cloud, await new_visitor(sample.api)
        made = await member.press("/databases", "Create instance", new_name="shop", size="1 GiB", network="app")
        user, password, command = copied(made)
        shop = await cloud.settled("shop")
        guest, record = cloud.guest(shop), shop.record
        assert (user, guest.data.users["app"][1]) == ("app", ["app"])
        assert shlex.split(command)[1].startswith(f"postgresql://app@{shop.host_name}/app?sslmode=verify-full")
        assert shop.address in await member.read(SHOP)
        assert (await member.get("/databases/download", name="shop")).text == record.certificate
        for path in (f"/servers/show?name={record.server_id}", f"/volumes/show?name={record.volume_id}"):
            assert "part of a database instance, so change it there shop" in await member.read(path)

        await member.press(CONTENTS, "Add database", database="logs")
        passwords = [password, copied(await member.press(CONTENTS, "Add user", user="bob", databases="logs"))[1]]
        verifier = guest.data.users["bob"][0]
        await member.press(CONTENTS, "Change databases", "bob", databases="app")
        passwords.append(copied(await member.press(CONTENTS, "New password", "bob"))[1])
        assert (guest.data.users["bob"][0] == verifier, guest.data.users["bob"][1]) == (False, ["app"])
        for row in ("bob", "logs"):
            await member.press(CONTENTS, "Delete", row)
        assert [*guest.data.users, *guest.data.databases] == ["app", "app"]
        passwords.append(copied(await member.press(CONTENTS, "Set a password"))[1])
        assert guest.data.root
        await member.press(CONTENTS, "Disable")
        assert not guest.data.root

        filtered = f"{SETTINGS}&q=max_conn"
        assert "max_connections" in (await member.attempt(filtered, "Change", "max_connections", value="x"))["error"]
        await member.press(filtered, "Change", "max_connections", value="33")
        await sample.until(databases.ShowDatabase("shop"), lambda found: found.record.report.needs_restart)
        assert "take effect after a restart" in await member.read(SHOP)
        await member.press(SHOP, "Restart")
        await cloud.settled("shop")
        assert guest.started_with["max_connections"] == "33"
        await member.press(SETTINGS, "Change", "max_connections", value="")
        await member.press(SHOP, "Change access", allowed="198.51.100.0/24\n10.0.0.7", public="on")
        await member.press(BACKUPS, "Change policy", retention_days="3")
        await member.press(SHOP, "Resize", flavor="medium", size="2 GiB", size_max="5 GiB")
        shop = await cloud.settled("shop")
        record = shop.record
        assert (record.flavor, record.size_bytes, record.size_bytes_max) == ("medium", 2 << 30, 5 << 30)
        assert (record.settings, record.retention_days, len(record.allowed)) == ({}, 3, 2)
        assert shop.public_address in await member.read("/databases")

        await member.press(BACKUPS, "Back up now", new_name="first")
        await sample.until(databases.ListDatabaseBackups("demo"), lambda found: found[0].moment_s)
        await member.press(BACKUPS, "Test now")
        await sample.until(databases.ShowDatabase("shop"), lambda found: found.record.last_test.passed)
        assert "Last test passed" in await member.read(BACKUPS)
        await member.press(BACKUPS, "Delete", "first")
        assert "Open: average 3" in (await member.get("/databases/metrics", name="shop")).text

        assert "newest image" in (await member.get("/databases/upgrade", name="shop")).text
        image_id = await cloud.add_image("15.19")
        await member.press(SHOP, "Upgrade")
        assert (await cloud.settled("shop")).record.image_id == image_id
        await cloud.add_image("16.2")
        await member.press(SHOP, "Upgrade")
        assert (await cloud.settled("shop-new")).record.version == "16"
        assert (await member.press(SHOP, "Delete"))["go"] == "/console/databases"
        await cloud.gone("shop")
        entries, _ = await sample.api.backend.audit.search("", "", 100)
        assert not [each for each in passwords if each in repr(entries)]


@pytest.mark.slow
async def test_a_deleted_instance_is_restored_to_a_typed_moment(tmp_path: Path) -> None:
    """The page needs no script to take the moment. A zone is converted, and a moment outside the range is refused."""
    async with served_databases(tmp_path) as sample:
        cloud, member = sample.cloud, await new_visitor(sample.api)
        shop = await sample.add_old_instance("shop")
        wanted_s = int(shop.record.created_s) - DAY_S // 2
        rows = [(wanted_s - 1, "kept"), (wanted_s + 1, "dropped")]
        for _, data in cloud.repositories.buckets[shop.repository.bucket].moments:
            data.rows = rows
        await cloud.delete("shop")
        assert "Backups without an instance" in await member.read("/databases")
        assert "The instance is deleted" in await member.read(BACKUPS)

        page = f"{BACKUPS}&{urlencode({'moment': moment_text(wanted_s + 3600).replace(' UTC', '+01')})}"
        assert f'value="{wanted_s}"' in (await member.client.get(f"/console{page}")).text
        done = await member.press(page, "Restore as a new instance", new_name="before")
        assert done["message"] == f"Restoring shop to {moment_text(wanted_s)}, as before"
        assert cloud.guest(await cloud.settled("before")).values == ["kept"]
        await member.press(BACKUPS, "Restore as a new instance")
        assert cloud.guest(await cloud.settled("shop-1")).values == ["kept", "dropped"]
        await member.press(BACKUPS, "Restore", "shop-before-migration")
        assert (await cloud.settled("shop-2")).is_healthy

        for moment, said in (("2001-01-01", "Choose a moment from"), ("noon", "is not a time")):
            answer = await member.post(f"/databases/restore?name=shop&moment={moment}", new_name="no")
            assert (answer.status_code, said in answer.text) == (400, True)


@pytest.mark.slow
async def test_each_role_gets_its_part_and_a_guests_text_stays_text(tmp_path: Path) -> None:
    """Readers get no action and no log, strangers nothing, and nonsense is refused without a defect."""
    async with served_databases(tmp_path) as sample:
        shop, member = await sample.add_old_instance("shop"), await new_visitor(sample.api)
        guest = sample.cloud.guest(shop)
        guest.data.users[ODD_NAME], guest.used_bytes = ("", [ODD_NAME]), 950 << 20
        guest.backups.append(Backup(True, 1e10))
        await sample.back_up("shop", "second")
        assert "<img src=x" not in (await member.get("/databases/contents", name="shop")).text
        assert ODD_NAME_SHOWN[:40] in await member.read(CONTENTS)

        reader = await new_visitor(sample.api, name="rita", role=ProjectRole.READER)
        stranger = await new_visitor(sample.api, "other", "bob")
        for path in (f"/databases/{tab}" for tab in (*TABS, "download")):
            assert (await member.get(path, name="shop")).status_code == 200
            page = await reader.get(path, name="shop")
            assert page.status_code == (403 if path.endswith("/log") else 200)
            assert 'data-action="/console/databases' not in page.text
            assert (await stranger.get(path, name=shop.record.id)).status_code == 404
            assert (await stranger.get(path, name="shop", project="demo")).status_code == 403
        assert "shop: its disk is 92 % full" in await member.read("/")
        assert "shop" not in await stranger.read("/") + await stranger.read("/databases")

        names = ("moment", "backup", "setting", "user", "database", "new_name", "size", "flavor", "version", "allowed")
        junk = dict.fromkeys(names, "\x00é" * 100)
        guest.is_silent = True
        for route in (each for each in ROUTES if each.path.startswith("/databases") and "delete" not in each.path):
            for send in (member.get, member.post):
                assert (await send(route.path, name="shop", **junk)).status_code != 500, route.path


@pytest.mark.slow
async def test_the_list_says_what_the_cloud_lacks(tmp_path: Path) -> None:
    """Without libvirt hosts, or without an image, no instance is offered."""
    async with served_api(tmp_path / "xen") as api:
        page = await (await new_visitor(api)).read("/databases")
        assert ("need libvirt hosts" in page, "Create instance" in page) == (True, False)
    async with served_databases(tmp_path) as sample:
        (datastore,) = await sample.cloud.ask(databases.ListDatastores())
        await sample.cloud.controller.read(lambda c: store.remove(c, ImageRecord, datastore.image_id))
        page = await (await new_visitor(sample.api)).read("/databases")
        assert ("ringstead database image" in page, "Create instance" in page) == (True, False)

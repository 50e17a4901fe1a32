"""Replication in the console, to a second site in this process."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial

import pytest

from proxy.s3.settings import S3Settings
from proxy.sites import work
from proxy.sites.link_run import SiteSettings
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.store.bucket_settings.site_rules import Link, Rule
from replicator.pace import Pace
from ringstead.api.console import site_links
from ringstead.api.console.buckets import bucket
from ringstead.api.console.cluster import overview
from tests.ringstead.api.console.test_bucket_rights import alices_client
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.support.sites import running_site

pytestmark = pytest.mark.slow
PAGE = "/buckets/replication?bucket=photos"
PLACE = "AUTH_demo", b"photos"


class Scene:
    """Alice has the bucket `photos`, and an administrator has opened the remote `b` to her project."""

    async def start(self, api, there):
        self.api, self.there, server = api, there, there.server
        self.sites = Sites(api.backend.store, api.backend.identity.sealer(SEALING_PURPOSE))
        self.alice, self.admin = await new_visitor(api), await new_visitor(api, "ops", "root", admin=True)
        self.s3 = await alices_client(api)
        self.keys = {"access_key": server.access_key, "secret_key": server.secret_key}
        await self.admin.press("/replication", "Add remote", name="b", url=server.url, projects="demo", **self.keys)
        return self

    async def add_target(self, **more):
        await self.alice.press(PAGE, "Add target", target_bucket=self.there.name, create="on", **more)

    async def replicate(self):
        daemon = work.SiteWork(self.sites, SiteSettings(interval_s=0.01), Pace)
        for name in await daemon.waiting():
            await daemon.work(name, Pace(1e9).take)

    async def links(self):
        return (await self.sites.store.settings(*PLACE)).links

    async def audit_log(self):
        return (await self.api.backend.audit.search("replication", "", 50))[0]

    async def deny(self, action, resource):
        await self.s3.ask("PUT", "", {"policy": ""}, denial(action, resource).encode())


def denial(action, resource):
    statement = {"Effect": "Deny", "Principal": "*", "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{resource}"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


@pytest.fixture
async def scene(tmp_path, monkeypatch):
    monkeypatch.setattr(bucket, "S3Settings", partial(S3Settings, settle_s=0))
    monkeypatch.setattr(work, "CACHE_S", 0)
    monkeypatch.setattr(site_links, "POLL_TIMEOUT_S", 60)
    monkeypatch.setattr(overview, "PART_S_MAX", 60)
    async with served_api(tmp_path, with_cloud=False) as api, running_site() as there:
        yield await Scene().start(api, there)


async def test_a_member_replicates_a_bucket(scene):
    """A target is added, paused, resumed and stopped; the pages follow, and the audit log has each step."""
    alice, of_object = scene.alice, "/buckets/object?bucket=photos&key=raw/a"
    for key in ("raw/a", "other"):
        await scene.s3.ask("PUT", key, body=b"data")
    assert (await alice.attempt(PAGE, "Add target"))["field"] == "create"
    assert (await alice.attempt(PAGE, "Add target", limit="fast"))["field"] == "limit"
    await scene.add_target(prefix="raw/", deletions="all", limit="80 Mbit/s")
    assert (await alice.attempt(PAGE, "Add target", target_bucket=scene.there.name))["field"] == "target_bucket"
    assert "Replication pending" in await alice.read(of_object)
    await alice.press(PAGE, "Pause")
    assert "State paused" in await alice.read(PAGE)
    await alice.press(PAGE, "Resume")
    await scene.replicate()
    assert [one["Key"] for one in (await scene.there.list_objects_v2())["Contents"]] == ["raw/a"]
    assert "Replication completed" in await alice.read(of_object)
    page = await alice.read(PAGE)
    assert "State in sync Backlog 0" in page
    assert "raw/* Deletions that follow Permanent deletions too Bandwidth limit 10 MB/s" in page
    assert "still replicated" in (await scene.admin.attempt("/replication", "Remove", "b"))["error"]
    await alice.press(PAGE, "Stop")
    await scene.admin.press("/replication", "Remove", "b")
    assert "No remotes" in await scene.admin.read("/replication")
    done = [one.action.rpartition("/")[2] for one in await scene.audit_log() if one.status == 200]
    assert done[::-1] == ["add", "add", "pause", "resume", "stop", "remove"]


async def test_a_form_keeps_what_it_cannot_show(scene):
    """Exact limits, S3's further options and several rules survive the change of another field."""
    rule = Rule("from-s3", prefix=" a", deletions=True, since=5, kms_objects=False)
    await scene.sites.put_link(*PLACE, Link("b", "copy", (rule,), 1_234_567), admin=False, create=True)
    await scene.alice.press(PAGE, "Change", kms_key="theirs")
    (link,) = await scene.links()
    assert (link.rules, link.bytes_per_s) == ((replace(rule, kms_key="theirs"),), 1_234_567)
    await scene.alice.press(PAGE, "Change", deletions="none", tags="a = b\r\nc=d")
    assert (await scene.links())[0].rules[0].tags == (("a", "b"), ("c", "d"))
    rules = rule, Rule("off", enabled=False)
    await scene.sites.put_link(*PLACE, replace(link, rules=rules), admin=False)
    await scene.alice.press(PAGE, "Change", limit="")
    assert (await scene.alice.post("/buckets/replication/resume", bucket="photos", target="b/copy")).status_code == 409
    assert [(link.rules, link.bytes_per_s) for link in await scene.links()] == [(rules, 0)]


async def test_a_change_needs_the_rights_that_s3_asks_for(scene):
    """A closed remote, a denied configuration and unreadable objects are each refused before anything is created."""

    async def refusal():
        form = {"bucket": "photos", "remote": "b", "target_bucket": scene.there.name, "create": "on"}
        answer = await scene.alice.post("/buckets/replication/add", **form)
        assert answer.status_code == 403
        return answer.json()["error"]

    await scene.admin.press("/replication", "Close to a project", "b")
    assert "Add target" not in await scene.alice.read(PAGE)
    assert "may use no remote" in await refusal()
    await scene.admin.press("/replication", "Open to a project", "b", project="demo")
    for action, resource in (("PutReplicationConfiguration", "photos"), ("GetObjectVersion", "photos/*")):
        await scene.deny(action, resource)
        assert f"s3:{action}" in await refusal()
    assert await scene.links() == ()
    assert scene.there.place[1] not in (await scene.there.world.main("GET", "/")).body


async def test_trouble_is_shown_to_those_who_may_see_it(scene):
    """Failed keys and a blocked link reach the project and the administrators, and the headline is about the data here."""
    alice, admin, name = scene.alice, scene.admin, scene.there.name
    await scene.add_target()
    await scene.there.put_bucket_policy(Policy=denial("PutObject", f"{name}/*"))
    await scene.s3.ask("PUT", "<b>plan", body=b"data")
    await scene.replicate()
    details = f"/replication/link?id={(await scene.links())[0].id}"
    for visitor, page in ((alice, PAGE), (admin, details)):
        assert "<b>plan the remote answers AccessDenied" in await visitor.read(page)
        first_page = await visitor.read("/")
        assert f"Replication of demo/photos to b/{name} fails for 1 key." in first_page
        assert "One disk failure can lose data" in first_page
    assert "photos" not in await (await new_visitor(scene.api, "other", "eve")).read("/")
    await scene.deny("ListBucket", "photos")
    assert "plan" not in await alice.read(PAGE)
    await scene.there.delete_bucket()
    await scene.replicate()
    assert "State blocked Reason the remote has no bucket" in await alice.read(PAGE)
    assert f"demo/photos b/{name} blocked" in await admin.read("/replication")
    await scene.deny("GetReplicationConfiguration", "photos")
    assert "photos" not in await alice.read("/")


async def test_keys_are_never_shown_again(scene):
    """No page, form, refusal or line of the audit log has them, and a refused remote is not stored."""
    admin, url, secret = scene.admin, scene.there.server.url, scene.keys["secret_key"]
    wrong = {"url": f"{url}/{secret}", "region": f"{secret}!", "ca": secret, "projects": "nobody", "name": "b"}
    shown = []
    for field, value in (wrong | {"secret_key": f"{secret}x"}).items():
        shown.append(
            await admin.attempt("/replication", "Add remote", **{"name": "c", "url": url, **scene.keys, field: value})
        )
    assert [answer["field"] for answer in shown] == [*wrong, ""]
    assert "SignatureDoesNotMatch" in shown[-1]["error"]
    shown.append(await admin.press("/replication", "Change address or keys", "b", **scene.keys))
    shown += [(await admin.get(path, name="b")).text for path in ("/replication", "/replication/replace")]
    text = repr((shown, await scene.audit_log()))
    assert [key for key in scene.keys.values() if key in text] == []
    assert [one[:3] for one in (await scene.sites.registry.read()).remotes.values()] == [("b", url, ("demo",))]

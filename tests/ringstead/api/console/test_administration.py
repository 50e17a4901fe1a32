"""What the forms of the administration pages do to users, keys, policies, quotas and hosts."""

from __future__ import annotations

import html
import json
import re
from dataclasses import replace

import pytest

from proxy.audit.log import KEPT_DAYS, AuditEntry
from proxy.identity.access_keys import KeyLimits
from proxy.identity.directory_store import read_directory
from proxy.identity.profiles import ProjectRole
from proxy.identity.users import UnknownAccessKey
from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA, Quota, quota_of
from ringstead.api.console.app import ROUTES
from scheduler.records.tables import SERVERS, VOLUMES
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.console.visitor import Visitor, new_visitor
from tests.ringstead.api.support import PASSWORD, served_api


@pytest.fixture
async def api(tmp_path):
    async with served_api(tmp_path, with_cloud=False) as served:
        yield served


def shown_once(done: dict) -> list[str]:
    return re.findall(r'data-copy="([^"]*)"', done["html"])


def policy(action: str) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, "Resource": "*"}]})


async def test_forms_propose_the_project_that_is_shown(api):
    """For a new user, and for a new role."""
    admin = await new_visitor(api, admin=True)
    for path in ("/users/create", "/roles/add"):
        form = (await admin.client.get(f"/console{path}", headers={"Accept": "application/json"})).json()
        assert '<option value="demo" selected' in form["html"]


async def test_a_description_keeps_its_lines(api):
    """A browser would drop the line breaks from a one-line field."""
    admin = await new_visitor(api, admin=True)
    await admin.do("/projects/edit", project="demo", description="one\r\n<two>", enabled="on")
    form = await admin.client.get("/console/projects/edit?project=demo", headers={"Accept": "application/json"})
    assert ">one\n&lt;two&gt;</textarea>" in form.json()["html"]
    assert "<bdi>one\n&lt;two&gt;</bdi>" in (await admin.get("/projects/show", project="demo")).text


@pytest.mark.medium
async def test_the_life_of_a_user(api):
    """A made-up password signs in, a group's role takes effect, disabling ends the session, and no secret is logged."""
    admin = await new_visitor(api, admin=True)
    (password,) = shown_once(await admin.do("/users/create", name="bob", project="default", role="reader"))
    bob = await Visitor(await api.client()).sign_in("bob", password)
    assert (await bob.get("/policies")).status_code == 403
    group = (await admin.do("/users/create-group", name="staff"))["go"].partition("=")[2]
    await admin.do("/roles/add", group=group, project="default", role="member")
    await admin.do("/users/join", group=group, user="default:bob")
    assert (await bob.get("/policies")).status_code == 200
    await admin.do("/users/disable", user="default:bob")
    assert not await bob.is_signed_in()
    await admin.do("/users/delete", user="default:bob")
    log = (await admin.get("/audit/export")).text
    assert json.loads(log.splitlines()[0])["message"] == "Deleted default:bob"
    assert password not in log
    for path in ("/users/delete", "/users/disable", "/roles/remove", "/projects/edit"):
        assert (await admin.post(path, user="demo:alice", project="demo", role="admin")).status_code == 409


@pytest.mark.medium
async def test_users_manage_only_their_own_keys(api):
    """A key has the limits of the form and no more than its user's role, and others can't touch it."""
    alice, bob = await new_visitor(api, role=ProjectRole.READER), await new_visitor(api, name="bob")
    key, secret, _ = shown_once(await alice.do("/access-keys/create", project="demo", buckets="\ufeffa\r\n\r\n b\r\n"))
    user, stored = await api.backend.identity.by_access_key(key)
    assert (stored, user.role, user.limits) == (secret, ProjectRole.READER, KeyLimits(True, (b"a", b"b")))
    assert (await alice.post("/access-keys/create", project="default")).status_code == 400
    for verb in ("create", "enable", "disable", "delete"):
        assert (await bob.post(f"/access-keys/{verb}", user="demo:alice", key=key, project="demo")).status_code == 403
    assert (await bob.post("/access-keys/delete", key=key)).status_code == 404
    await alice.do("/access-keys/disable", key=key)
    with pytest.raises(UnknownAccessKey):
        await api.backend.identity.by_access_key(key)


@pytest.mark.medium
async def test_policies_and_iam_users(api):
    """An IAM user has the policy's last version, signs in without reaching IAM, and is deleted with all it has."""
    alice, arn = await new_visitor(api), "arn:aws:iam::demo:policy/read"
    assert (await alice.post("/policies/create", name="read", document="{")).status_code == 400
    await alice.do("/policies/create", name="read", document=policy("s3:*"))
    holder = (await alice.do("/policies/create-user", name="app"))["go"].partition("=")[2]
    await alice.do("/policies/attach", id=holder, arn=arn)
    for _ in range(6):
        await alice.do("/policies/edit", arn=arn, document=policy("s3:GetObject"))
    key, *_ = shown_once(await alice.do("/policies/create-key", id=holder))
    assert (await api.backend.identity.by_access_key(key))[0].iam.policies == (policy("s3:GetObject"),)
    await alice.do("/policies/password", id=holder, new_password=PASSWORD)
    app = await Visitor(await api.client()).sign_in("demo:app")
    assert [(await app.get(path)).status_code for path in ("/", "/policies", "/access-keys")] == [200, 403, 403]
    assert (await alice.post("/policies/delete", arn=arn)).status_code == 409
    await alice.do("/policies/delete-user", id=holder)
    await alice.do("/policies/delete", arn=arn)
    assert not (await read_directory(api.backend.store, "demo")).entities


@pytest.mark.medium
async def test_quotas_and_hosts(tmp_path):
    """One form sets the quotas of store and cloud, all or nothing; a host can be disabled; no action trips over junk."""
    async with served_api(tmp_path) as api:
        admin = await new_visitor(api, admin=True)
        await admin.do("/projects/quota", project="demo", size="1.5 gb", memory_mib="2G", certificates="7")
        refused = await admin.post("/projects/quota", project="demo", size="1 TiB", memory_mib="20")
        assert refused.json()["field"] == "memory_mib"
        assert quota_of(await api.backend.store.account_metadata("AUTH_demo"), ACCOUNT_QUOTA) == Quota(3 << 29)
        page = (await admin.get("/projects/show", project="demo")).text
        assert "0 B of 2.0 GiB" in page
        assert "0 of 7" in page
        await admin.do("/projects/quota", project="demo", memory_mib="")
        page = (await admin.get("/projects/show", project="demo")).text
        assert "0 B of 2.0 GiB" not in page
        assert "0 of 7" in page, "a field that is not sent keeps its quota"

        await admin.do(
            html.unescape(re.search(r'"/console(/hosts/disable\?[^"]*)', (await admin.get("/hosts")).text)[1])
        )
        assert ": disabled." in (await admin.get("/")).text

        junk = dict.fromkeys(("name", "user", "project", "group", "id", "arn", "key", "zone", "marker"), "\x00é" * 100)
        for route in ROUTES:
            if route.handler.__module__.split(".")[3] in ("admin", "cluster") and not route.path.startswith("/ring"):
                for send in (admin.get, admin.post):
                    assert (await send(route.path, **junk)).status_code != 500, route.path


@pytest.mark.medium
async def test_the_overview_names_what_has_failed(tmp_path):
    """A failed server or volume is shown to its project and to administrators, with a link, and to nobody else."""
    async with served_api(tmp_path) as api:
        admin, member = await new_visitor(api, name="root", admin=True), await new_visitor(api)
        await api.cloud.create("web")
        await api.cloud.do(CreateVolume("data", "other", 1 << 23, zone="z1"))
        assert "has failed" not in (await admin.get("/")).text
        with api.cloud.controller.tools.database.engine.begin() as connection:
            for table in (SERVERS, VOLUMES):
                connection.execute(table.update().values(state="error"))
        for visitor, expected in (
            (admin, ["Server web of project demo", "Volume data of project other"]),
            (member, ["Server web"]),
        ):
            links = re.findall(r'href="([^"]*)"><bdi>([^<]*) has failed', (await visitor.get("/")).text)
            assert [text for _, text in links] == expected
            for path, _ in links:
                assert (await visitor.client.get(html.unescape(path))).status_code == 200


@pytest.mark.medium
async def test_without_a_cloud(api):
    """Overview and topology work, and nothing leads to hosts or servers."""
    admin = await new_visitor(api, admin=True)
    for page in (await admin.get("/"), await admin.get("/topology", zone="r1z1", lose="1")):
        assert page.status_code == 200
        assert not re.search("/console/(hosts|servers)", page.text)
    assert (await admin.get("/hosts")).status_code == 404


async def test_the_audit_log_pages_and_forgets(api):
    """Markers go through all matches, newest first, and old entries give way."""
    log, entry = (
        api.backend.audit,
        AuditEntry(time_s=1, user="old", project="", client="", action="", target="", status=200),
    )
    await log.record(entry)
    for number in range(7):
        await log.record(
            replace(entry, time_s=KEPT_DAYS * 86_400 + 9 + number, user=str(number), status=200 + number % 2 * 203)
        )
    for words, expected in (("", "6543210"), ("DENIED", "531")):
        found, marker = await log.search(words, "", 2)
        while marker:
            more, marker = await log.search(words, marker, 2)
            found += more
        assert "".join(one.user for one in found) == expected

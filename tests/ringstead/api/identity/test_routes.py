"""What Identity refuses, and what clients rarely ask for."""

from __future__ import annotations

from collections.abc import AsyncIterator

import httpx
import pytest

from proxy.identity.access_keys import KeyLimits
from proxy.identity.users import IamPrincipal, User
from ringstead.api.core.rights import caller_of, may
from scheduler.requests.base import Resource
from tests.ringstead.api.support import PASSWORD, ServedApi, served_api

V3 = "/identity/v3"
TOKENS = f"{V3}/auth/tokens"
ALICE = f"{V3}/users/demo:alice"


@pytest.fixture
async def api(tmp_path) -> AsyncIterator[ServedApi]:
    """Without a cloud."""
    async with served_api(tmp_path, with_cloud=False) as served:
        yield served


async def log_in(api: ServedApi, method: str, scope: object = None, **proof) -> httpx.Response:
    """The answer to a request for a token."""
    body = {"auth": {"identity": {"methods": [method], method: proof}, "scope": scope}}
    return await (await api.client()).post(TOKENS, json=body)


@pytest.mark.slow
async def test_an_unscoped_token_only_finds_projects(api: ServedApi) -> None:
    """Even an administrator's has no role, and other users can neither validate nor revoke it."""
    admin, other = await api.user(admin=True), await api.user("lab", "bob")
    issued = await log_in(api, "password", "unscoped", user={"id": "demo:alice", "password": PASSWORD})
    assert not {"roles", "catalog", "project"} & set(issued.json()["token"])
    subject = {"x-subject-token": issued.headers["x-subject-token"]}
    unscoped = await api.client(subject["x-subject-token"])
    assert [one["id"] for one in (await unscoped.get(f"{V3}/projects")).json()["projects"]] == ["default", "demo"]
    assert (await unscoped.get(f"{V3}/users")).status_code == 401
    assert (await unscoped.get(f"{V3}/users/lab:bob")).status_code == 403
    for method in ("GET", "DELETE"):
        assert (await other.request(method, TOKENS, headers=subject)).status_code == 403
    assert (await admin.get(TOKENS, headers=subject)).json() == issued.json()
    assert (await unscoped.delete(TOKENS, headers=subject)).status_code == 204
    assert (await admin.head(TOKENS, headers=subject)).status_code == 404


@pytest.mark.slow
async def test_secrets_stay_with_their_user(api: ServedApi) -> None:
    """Administrators and narrowed application credentials see no secret key, and the latter create none."""
    alice, keys = await api.user(), f"{ALICE}/credentials/OS-EC2"
    admin = await api.user("admin", "admin", admin=True)
    assert (await admin.get(keys)).json()["credentials"][0]["secret"] is None
    for role, unrestricted, allowed in (("member", False, False), ("reader", True, False), ("member", True, True)):
        name = f"{role}-{unrestricted}"
        wanted = {"name": name, "secret": "s3cret", "roles": [{"name": role}], "unrestricted": unrestricted}
        await alice.post(f"{ALICE}/application_credentials", json={"application_credential": wanted})
        issued = await log_in(api, "application_credential", name=name, secret="s3cret", user={"name": "alice"})
        program = await api.client(issued.headers["x-subject-token"])
        assert bool((await program.get(keys)).json()["credentials"][0]["secret"]) is allowed
        assert (await program.post(keys, json={"tenant_id": "demo"})).status_code == (201 if allowed else 403)
        more = {"application_credential": {"name": "more", "roles": [{"name": "member"}]}}
        assert (await program.post(f"{ALICE}/application_credentials", json=more)).is_success is allowed


async def test_what_is_not_supported_is_refused_by_name(api: ServedApi) -> None:
    """Nothing is accepted and then ignored, and administrators don't lock themselves out."""
    admin, credentials = await api.user(admin=True), "users/demo:alice/application_credentials"
    for method, path, body, status, said in (
        ("POST", "projects", {"project": {"name": "a b"}}, 400, "without spaces"),
        ("POST", "projects", {"project": {"name": "demo"}}, 409, "already"),
        ("POST", "projects", {"project": {"name": "sub", "parent_id": "demo"}}, 400, "nested"),
        ("POST", "projects", {"project": {"name": "x", "options": {"immutable": True}}}, 400, "options.immutable"),
        ("PATCH", "projects/demo", {"project": {"domain_id": "new"}}, 400, "can't be changed"),
        ("PATCH", "projects/demo", {"project": {"enabled": False}}, 409, "lock yourself out"),
        ("PATCH", "domains/default", {"domain": {"enabled": False}}, 409, "default domain"),
        ("DELETE", "users/demo:alice", None, 409, "lock yourself out"),
        ("POST", "users", {"user": {"name": "alice"}}, 409, "already"),
        ("POST", "users", {"user": {"name": "x", "domain_id": "nowhere"}}, 404, "no domain"),
        ("PUT", "domains/default/users/demo:alice/roles/admin", None, 404, "not supported"),
        ("POST", credentials, {"application_credential": {"name": "x", "access_rules": [{}]}}, 400, "access_rules"),
        ("POST", credentials, {"application_credential": {"name": "x", "expires_at": "1970-01-01"}}, 400, "expired"),
        ("POST", "auth/tokens", {"auth": {"identity": {"methods": ["password", "totp"]}}}, 401, "methods"),
        ("POST", "auth/tokens", {"auth": {"identity": {}, "scope": {"domain": {"id": "default"}}}}, 401, "domain"),
    ):
        answer = await admin.request(method, f"{V3}/{path}", json=body)
        assert (answer.status_code, said in answer.json()["error"]["message"]) == (status, True), answer.text
    first = (await admin.get(f"{V3}/projects?limit=1&name__istartswith=DE")).json()
    second = (await admin.get(first["links"]["next"])).json()
    assert [one["id"] for one in first["projects"] + second["projects"]] == ["default", "demo"]


@pytest.mark.slow
async def test_wrong_passwords_end_in_429(api: ServedApi) -> None:
    """The answer says when to try again."""
    for _ in range(100):
        answer = await log_in(api, "password", user={"name": "nobody", "password": "wrong"})
        if answer.status_code != 401:
            break
    assert (answer.status_code, int(answer.headers["retry-after"]) > 0) == (429, True)


@pytest.mark.parametrize(
    ("more", "count"),
    [
        ({"admin": True}, 7),
        ({}, 3),
        ({"reader": True}, 2),
        ({"admin": True, "limits": KeyLimits(read_only=True)}, 2),
        ({"limits": KeyLimits(buckets=(b"one",))}, 0),
        ({"iam": IamPrincipal("arn", "id")}, 0),
    ],
)
def test_rights_in_the_cloud(more: dict, count: int) -> None:
    """Each kind of caller may do the first so many of these, and no more."""
    asked = [
        ("server.list", "demo"),
        ("flavor.list", ""),
        ("server.delete", "demo"),
        ("server.list", "lab"),
        ("quota.set", "demo"),
        ("flavor.create", ""),
        ("host.list", ""),
    ]
    caller = caller_of(User("demo", "alice", **more))
    assert [one for one in asked if may(caller, one[0], Resource(one[0].split(".")[0], "", one[1]))] == asked[:count]

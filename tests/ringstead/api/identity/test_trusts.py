"""Trusts: what a trust's token is worth, and what ends it."""

from __future__ import annotations

import time

import pytest
import trio

from proxy.identity.identity import KNOWN_S, Identity
from proxy.identity.users import BadCredentials
from tests.ringstead.api.identity.support import SYSTEM, Caller, project
from tests.ringstead.api.support import KEY, PASSWORD

pytestmark = pytest.mark.slow
TRUSTS = "OS-TRUST/trusts"
WANTED = {
    "trustor_user_id": "demo:alice",
    "trustee_user_id": "lab:bob",
    "project_id": "demo",
    "impersonation": False,
    "roles": [{"name": "member"}],
}


async def trust(alice: Caller, **changes) -> dict:
    """The scope of a new trust."""
    return {"OS-TRUST:trust": {"id": (await alice(f"POST {TRUSTS}", **WANTED | changes))["id"]}}


@pytest.mark.parametrize(("impersonation", "actor"), [(False, "lab:bob"), (True, "demo:alice")])
async def test_a_token_has_the_delegated_roles_and_yields_nothing_else(root: Caller, impersonation, actor) -> None:
    """It lacks the trustor's other roles, and gives no token, credential, secret key or trust."""
    await root("PUT projects/demo/users/demo:alice/roles/admin")
    scope = await trust(await root.login("alice"), impersonation=impersonation)
    bob = await root.login("bob", scope)
    user = await root.api.backend.identity.by_token(bob.text)
    assert (user.full_name, user.project, user.role, bob.token["user"]["id"]) == (actor, "demo", "member", actor)
    assert (bob.roles, await bob.status("GET users")) == ({"member", "reader"}, 403)
    for other in (None, "unscoped", project("lab"), project("demo"), SYSTEM, scope):
        assert await bob.rescope_status(other) == 403
    assert await bob.status(f"POST users/{actor}/application_credentials", name="more") == 403
    assert (await bob.send(f"POST users/{actor}/credentials/OS-EC2", {})).status_code == 403
    assert [one["secret"] for one in await bob(f"GET users/{actor}/credentials/OS-EC2")] == [None]
    assert await bob.status(f"POST {TRUSTS}", **WANTED | {"trustor_user_id": actor}) == 403
    assert await bob.status(f"DELETE {TRUSTS}/{scope['OS-TRUST:trust']['id']}") == 403
    own = {"x-auth-token": bob.text, "x-subject-token": bob.text}
    assert (await bob.http.delete("/identity/v3/auth/tokens", headers=own)).status_code == 204
    assert not await bob.is_valid()


@pytest.mark.parametrize(
    ("request_", "fields"),
    [
        ("DELETE projects/demo/users/demo:alice/roles/member", {}),
        ("PATCH users/demo:alice", {"enabled": False}),
        ("PATCH users/lab:bob", {"enabled": False}),
        ("PATCH projects/demo", {"enabled": False}),
        ("DELETE users/demo:alice", {}),
        (f"DELETE {TRUSTS}/ID", {}),
    ],
)
async def test_what_ends_a_trust_reaches_other_processes(root: Caller, request_: str, fields: dict) -> None:
    """A proxy that has the token cached refuses it within seconds, and no new one is issued."""
    scope, now_s = await trust(await root.login("alice")), [0.0]
    bob, proxy = await root.login("bob", scope), Identity(root.api.backend.store, KEY, monotonic=lambda: now_s[0])
    await proxy.record("demo:alice")
    now_s[0] = KNOWN_S - 1  # the trustor's record is now older than the trustee's
    assert (await proxy.by_token(bob.text)).project == "demo"
    await root(request_.replace("ID", scope["OS-TRUST:trust"]["id"]), **fields)
    now_s[0] = KNOWN_S if "alice" in request_ or "ID" in request_ else 2 * KNOWN_S
    with pytest.raises(BadCredentials):
        await proxy.by_token(bob.text)
    assert await root.login_status("bob", scope) in (401, 403, 404)


async def test_ended_tokens_stay_ended(root: Caller) -> None:
    """Enabling the trustor again revives no token, and a new user with the trustee's ID inherits no trust."""
    scope = await trust(await root.login("alice"))
    bob = await root.login("bob", scope)
    for enabled in (False, True):
        await root("PATCH users/demo:alice", enabled=enabled)
    assert not await bob.is_valid()
    identity = root.api.backend.identity
    await identity.remove_user("lab:bob")  # as if the deletion had died before it removed the trust
    await identity.add_user("lab", "bob", password=PASSWORD)
    assert await root.login_status("bob", scope) == 403
    await trust(await root.login("alice"))
    await root("DELETE users/lab:bob")
    assert [one["id"] for one in await root(f"GET {TRUSTS}")] == [scope["OS-TRUST:trust"]["id"]]


async def test_uses_and_time_are_limited(root: Caller) -> None:
    """Racing logins get only as many tokens as there are uses, and none outlives the trust."""
    end = time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime(time.time() + 600))
    alice, bob, statuses = await root.login("alice"), await root.login("bob"), []
    limited, timed = await trust(alice, remaining_uses=2), await trust(alice, expires_at=end)

    async def use() -> None:
        statuses.append(await bob.rescope_status(limited))

    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(use)
    assert sorted(statuses) == [201, 201, 401, 401]
    assert (await root.login("bob", timed)).token["expires_at"] == end
    root.api.backend.identity.clock = lambda: time.time() + 601
    assert await bob.rescope_status(timed) == 401
    for scope in (limited, timed):
        path = f"{TRUSTS}/{scope['OS-TRUST:trust']['id']}"
        assert (await alice.status(f"GET {path}"), await alice.status(f"DELETE {path}")) == (404, 204)


async def test_who_may_create_see_and_use_a_trust(root: Caller) -> None:
    """Nobody delegates what they lack, and third parties neither see nor use a trust."""
    alice = await root.login("alice")
    for changes, status in (
        ({"roles": [{"name": "admin"}]}, 404),
        ({"roles": [{"name": "nothing"}]}, 404),
        ({"roles": []}, 403),
        ({"project_id": "lab"}, 404),
        ({"project_id": "/system"}, 404),
        ({"trustor_user_id": "lab:bob"}, 403),
        ({"trustee_user_id": "lab:nobody"}, 404),
        ({"allow_redelegation": True}, 400),
        ({"remaining_uses": 0}, 400),
        ({"expires_at": "2001-01-01T00:00:00Z"}, 400),
        ({"expires_at": "9999-12-31T23:59:59.999999Z"}, 201),
    ):
        assert await alice.status(f"POST {TRUSTS}", **WANTED | changes) == status, changes
    for name, unrestricted, role, status in (
        ("a", False, "member", 403),
        ("b", True, "reader", 403),
        ("c", True, "member", 201),
    ):
        wanted = {"name": name, "unrestricted": unrestricted, "roles": [{"name": role}]}
        made = await alice("POST users/demo:alice/application_credentials", **wanted)
        program = await root.login("", None, "application_credential", {"id": made["id"], "secret": made["secret"]})
        assert await program.status(f"POST {TRUSTS}", **WANTED) == status
    scope = await trust(alice, trustee_user_id="demo:alice")
    assert await program.rescope_status(scope) == 401
    bob = await root.login("bob")
    assert await bob.rescope_status(scope) == 403
    assert await bob.status(f"GET {TRUSTS}/{scope['OS-TRUST:trust']['id']}") == 403
    assert await bob.status(f"GET {TRUSTS}?trustor_user_id=demo:alice") == 403
    assert [len(await caller(f"GET {TRUSTS}")) for caller in (bob, alice, root)] == [2, 3, 3]

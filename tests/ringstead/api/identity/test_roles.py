"""Custom roles, and roles for the system."""

from __future__ import annotations

import pytest

from proxy.access.container_acl import user_granted
from proxy.identity.scopes import scoped
from tests.ringstead.api.identity.support import SYSTEM, Caller, project

pytestmark = pytest.mark.slow


async def test_a_custom_role_gives_only_what_acls_and_inferences_give(root: Caller) -> None:
    """Changes of the role reach tokens that exist, and its deletion ends them."""
    role, identity = (await root("POST roles", name="Auditors"))["id"], root.api.backend.identity
    await root(f"PUT projects/demo/users/lab:bob/roles/{role}")
    bob = await root.login("bob", project("demo"))
    user = await identity.by_token(bob.text)
    assert (bob.roles, user.role, await bob.status("GET services")) == ({"Auditors"}, "guest", 403)
    assert [user_granted("auditors", user, account) for account in ("AUTH_demo", "AUTH_lab")] == [True, False]
    assert (await root.login("bob", project("lab"))).roles == {"member", "reader"}
    await root(f"PUT roles/{role}/implies/member")
    assert (await identity.by_token(bob.text)).role == "member"
    effective = await root("GET role_assignments?effective&user.id=lab:bob&scope.project.id=demo")
    assert [one["role"]["id"] for one in effective] == [role, "member", "reader"]
    await root(f"DELETE roles/{role}/implies/member")
    await root(f"PATCH roles/{role}", name="checkers")
    user = await identity.by_token(bob.text)
    assert (user.role, user_granted("auditors", user, "AUTH_demo")) == ("guest", False)
    await root(f"DELETE roles/{role}")
    await root("POST roles", name="checkers")
    assert not await bob.is_valid()
    assert await root("GET projects/demo/users/lab:bob/roles") == []


async def test_credentials_carry_only_the_custom_roles_that_they_name(root: Caller) -> None:
    """One without the role can't get it through another credential, and one with it ends when the user loses it."""
    role, path = (await root("POST roles", name="billing"))["id"], "POST users/demo:alice/application_credentials"
    await root(f"PUT projects/demo/users/demo:alice/roles/{role}")
    alice, programs = await root.login("alice"), []
    for name, roles in (("all", []), ("custom", ["billing"]), ("plain", ["member"])):
        made = await alice(path, name=name, unrestricted=True, roles=[{"name": one} for one in roles])
        programs.append(
            await root.login("", None, "application_credential", {"id": made["id"], "secret": made["secret"]})
        )
    assert [one.roles for one in programs] == [{"billing", "member", "reader"}, {"billing"}, {"member", "reader"}]
    assert await programs[1].status(path, name="more", roles=[{"name": "reader"}]) == 400
    assert await programs[2].status(path, name="more", roles=[{"name": "billing"}]) == 400
    assert (await programs[2].send("POST users/demo:alice/credentials/OS-EC2", {})).status_code == 403
    await root(f"DELETE projects/demo/users/demo:alice/roles/{role}")
    assert [await one.is_valid() for one in programs] == [False, False, True]


async def test_roles_that_are_refused(root: Caller) -> None:
    """Built-in roles stay as they are, names are unique, and inferences reach neither admin nor themselves."""
    first, second = [(await root("POST roles", name=name))["id"] for name in ("first", "second")]
    await root(f"PUT roles/{first}/implies/{second}")
    for request, fields, status in (
        ("POST roles", {"name": "MEMBER"}, 409),
        ("POST roles", {"name": first}, 409),
        ("POST roles", {"name": " "}, 400),
        ("POST roles", {"name": "x", "domain_id": "default"}, 400),
        (f"PATCH roles/{first}", {"name": "Second"}, 409),
        ("PATCH roles/member", {"name": "x"}, 403),
        ("DELETE roles/reader", {}, 403),
        (f"PUT roles/member/implies/{first}", {}, 403),
        (f"PUT roles/{first}/implies/admin", {}, 403),
        (f"PUT roles/{second}/implies/{first}", {}, 400),
        (f"HEAD roles/{first}/implies/{second}", {}, 204),
        ("GET roles/first", {}, 404),
    ):
        assert await root.status(request, **fields) == status, request
    await root(f"DELETE roles/{second}")
    assert (await root(f"GET roles/{first}/implies"))["implies"] == []


async def test_a_new_project_inherits_no_custom_role_or_trust(root: Caller) -> None:
    """Deleting a project takes them from users and groups."""
    role, group = (await root("POST roles", name="x"))["id"], (await root("POST groups", name="g"))["id"]
    for holder in ("users/lab:bob", f"groups/{group}"):
        await root(f"PUT projects/demo/{holder}/roles/{role}")
    parties = {"trustor_user_id": "lab:bob", "trustee_user_id": "demo:alice", "impersonation": False}
    await (await root.login("bob"))("POST OS-TRUST/trusts", **parties, project_id="demo", roles=[{"id": role}])
    await root("DELETE projects/demo")
    await root("POST projects", name="demo")
    assert await root("GET role_assignments?scope.project.id=demo") == await root("GET OS-TRUST/trusts") == []


async def test_the_system_scope(root: Caller) -> None:
    """Its reader reads Identity and nothing else, its admin administers, and neither gains a project."""
    assert await root.login_status("bob", SYSTEM) == 401
    assert (await root.login("root", SYSTEM)).roles == {"admin", "member", "reader"}
    group = (await root("POST groups", name="auditors"))["id"]
    await root(f"PUT groups/{group}/users/lab:bob")
    await root(f"PUT system/groups/{group}/roles/reader")
    bob = await root.login("bob", SYSTEM)
    assert (await bob("GET auth/system"), len(await bob("GET users"))) == ([{"all": True}], 3)
    assert [one["secret"] for one in await bob("GET users/demo:alice/credentials/OS-EC2")] == [None]
    assert await bob.status("POST projects", name="x") == 403
    assert (await bob.send("POST users/demo:alice/credentials/OS-EC2", {})).status_code == 403
    assert (await bob.http.get("/usage/v1/projects", headers={"x-auth-token": bob.text})).status_code == 403
    assert {one["type"] for one in bob.token["catalog"] if one["endpoints"]} == {"identity"}
    await root("PUT system/users/lab:bob/roles/admin")
    assert await bob.status("POST projects", name="x") == 201
    assert await bob.status("POST users/lab:bob/application_credentials", name="x") == 403
    assert await (await root.login("bob", project("lab"))).status("GET users") == 403
    identity = root.api.backend.identity
    assert scoped(await identity.record("lab:bob"), await identity.registry(), "/system") is None
    assert await root.login_status("bob", {"project": {"id": "/system"}}) == 401
    assert [one["role"]["id"] for one in await root("GET role_assignments?scope.system=all")] == ["admin", "reader"]
    await root("DELETE system/users/lab:bob/roles/admin")
    await root(f"DELETE groups/{group}/users/lab:bob")
    assert not await bob.is_valid()


async def test_an_administrators_credential_stays_in_its_project(root: Caller) -> None:
    """It can't be exchanged for the system's token, which would not have its limits."""
    made = await root("POST users/ops:root/application_credentials", name="ci", roles=[{"name": "reader"}])
    proof = {"id": made["id"], "secret": made["secret"]}
    assert (await root.try_login(SYSTEM, "application_credential", proof)).status_code == 401
    assert await (await root.login("", None, "application_credential", proof)).rescope_status(SYSTEM) == 401

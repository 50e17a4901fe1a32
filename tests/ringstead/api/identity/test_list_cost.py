"""A filtered list costs the same, however many other entities there are. The cost is counted in Python's calls."""

from __future__ import annotations

import sys
from dataclasses import replace

import pytest

from proxy.identity.identity import Identity
from proxy.identity.profiles import Assignment, ProjectRole
from proxy.identity.registry import CustomRole, Domain, Group, Project
from proxy.identity.users import User, UserRecord
from tests.ringstead.api.identity.support import Caller

pytestmark = pytest.mark.slow
COUNT = 30
COUNTED = ("/proxy/identity/", "/ringstead/api/identity/", "/ringstead/api/core/lists", "/proxy/store/entry")


async def add_others(identity: Identity) -> None:
    names = [f"other{number}" for number in range(COUNT)]
    for name in names:
        await identity.users.create(UserRecord(User(name, name, stamp=identity.new_stamp()), (), b"", b""))
    await identity.change_registry(
        lambda old: replace(
            old,
            domains={**old.domains, **{one: Domain(one, one) for one in names}},
            projects={**old.projects, **{one: Project(one) for one in names}},
            groups={
                **old.groups,
                **{one: Group(one, one, "", one, (Assignment(one, ProjectRole.READER),)) for one in names},
            },
            roles={**old.roles, **{one: CustomRole(one, one) for one in names}},
        )
    )


async def cost_of(root: Caller, path: str) -> tuple[object, int]:
    """The answer, and the fewest calls of three tries: a cache of logins may end during one."""
    counts = []

    def count(frame, event, _):
        counts[-1] += event == "call" and any(each in frame.f_code.co_filename for each in COUNTED)

    for _ in range(3):
        counts.append(0)
        sys.setprofile(count)
        try:
            answer = await root(f"GET {path}")
        finally:
            sys.setprofile(None)
    return answer, min(counts)


async def test_filtered_lists_cost_the_same_among_many(root: Caller) -> None:
    """And so does showing one entity."""
    group, role = (await root("POST groups", name="staff"))["id"], (await root("POST roles", name="audit"))["id"]
    await root(f"PUT groups/{group}/users/lab:bob")
    await root(f"PUT projects/demo/groups/{group}/roles/{role}")
    trust = {"trustor_user_id": "ops:root", "trustee_user_id": "lab:bob", "project_id": "ops", "impersonation": True}
    await root("POST OS-TRUST/trusts", **trust, roles=[{"name": "reader"}])
    paths = f"""
        users?name=bob users?domain_id=default&name=bob users/lab:bob users/lab:bob/projects users/lab:bob/groups
        projects?name=lab projects/lab domains?name=Default domains/default roles?name=audit roles/{role}
        groups?name=staff groups?domain_id=default groups/{group} groups/{group}/users
        role_assignments?user.id=lab:bob&effective role_assignments?group.id={group} role_assignments?role.id={role}
        role_assignments?scope.project.id=demo&include_names OS-TRUST/trusts?trustee_user_id=lab:bob
    """.split()
    few = {path: await cost_of(root, path) for path in paths}
    await add_others(root.api.backend.identity)
    for path, (answer, calls) in few.items():
        later_answer, later_calls = await cost_of(root, path)
        assert answer
        assert later_answer == answer
        assert later_calls - calls < COUNT, path


async def test_a_filtered_list_has_each_change_at_once(root: Caller) -> None:
    """Also one that another process made, which no cache here was told of."""
    users = root.api.backend.identity.users
    for _ in range(2):
        assert await root("GET users?name=carol") == []
    await users.create(UserRecord(User("lab", "carol", stamp=root.api.backend.identity.new_stamp()), (), b"", b""))
    assert len(await root("GET users?name=carol")) == 1
    await users.change("lab:carol", lambda old: replace(old, user=replace(old.user, email="c@lab.test")))
    assert (await root("GET users?name=carol"))[0]["email"] == "c@lab.test"
    await users.remove("lab:carol")
    assert await root("GET users?name=carol") == []

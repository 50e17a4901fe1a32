"""Whose rights a stack's steps have."""

from dataclasses import replace

import pytest
import trio

from proxy.identity.identity import Identity
from proxy.identity.profiles import Assignment, ProjectRole
from proxy.identity.users import with_profile
from ringstead.api.core.rights import caller_of
from ringstead.services.controller.control_api import OPERATOR
from ringstead.services.controller.present_rights import present_rights
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests.pools import ListPools
from scheduler.requests.stacks import MarkStackResource
from scheduler.service.service import Caller
from scheduler.stacks.resource_type import Outcome
from tests.scheduler.stacks.engine.conftest import scaling, template, thing
from tests.support.small_cluster import small_cluster


@pytest.mark.parametrize(
    ("kind", "state"), [(ErrorKind.FORBIDDEN, "CREATE_FAILED"), (ErrorKind.UNAVAILABLE, "CREATE_COMPLETE")]
)
async def test_each_step_looks_its_user_up(autojump_clock, stacks, things, kind, state):
    """Lost rights stop the next step, and an outage only delays it."""

    async def rights(caller):
        if 0.5 < trio.current_time() < 20:
            raise ServiceError(kind, "not now")
        return caller

    stacks.service.present_rights = rights
    await stacks.create("s", template(a=thing(), b=thing("a")), expect=state)
    assert len(things.alive) == (1 if kind is ErrorKind.FORBIDDEN else 2)
    assert any("not now" in each for each in await stacks.events("s", resource_name="b"))


async def test_a_member_gains_nothing_from_an_administrators_stack(autojump_clock, stacks, things):
    """Scaling has a member's rights; marks and hooks are refused."""

    async def create(step):
        return await step.ask(ListPools()) or Outcome()

    things.create = create
    await replace(stacks, caller=Caller("root", "demo", admin=True)).create("s", scaling(thing()))
    await stacks.signal("s", "up")
    await stacks.settled("s", "CREATE_COMPLETE")
    assert "may not do pool.list" in (await stacks.resources("s"))["group"].reason
    for refused in (stacks.do(MarkStackResource, "s", "up"), stacks.signal("s", "up", {"unset_hook": "pre-update"})):
        with pytest.raises(ServiceError, match="only administrators"):
            await refused


@pytest.mark.slow
async def test_present_rights_follow_the_users_record():
    """They never exceed those of the request, and end with the role, the user, and a new user of that name."""
    async with small_cluster(3) as small:
        identity = Identity(small.store, bytes(32))
        ann = caller_of((await identity.add_user("demo", "ann")).user)
        root = caller_of((await identity.add_user("demo", "root", admin=True)).user)
        for each in (ann, OPERATOR, replace(root, project="other"), replace(root, admin=False)):
            assert await present_rights(identity, each) == each
        assert await present_rights(identity, replace(ann, admin=True)) == ann

        def changed(**changes):
            return identity.change_profile(ann.user, lambda old: with_profile(old, **changes))

        for reason, change in (
            ("role member", changed(assignments=(Assignment("demo", ProjectRole.READER),))),
            ("is disabled", changed(enabled=False)),
            ("was deleted", identity.remove_user(ann.user)),
            ("was deleted", identity.add_user("demo", "ann")),
        ):
            await change
            with pytest.raises(ServiceError, match=reason):
                await present_rights(identity, ann)

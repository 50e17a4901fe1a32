"""The pages of stacks, with the real planner and engine."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.view import Refused
from ringstead.api.console.stacks.source import read_source
from ringstead.api.core.rights import caller_of
from ringstead.services.controller.present_rights import has_rights
from scheduler.requests.stacks import ListStacks
from tests.ringstead.api.console.user import FormDefaults
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.support.stacks import Stacks, text_of

OUTER = """\
heat_template_version: 2021-04-16
parameters:
  word: {type: string}
  password: {type: string, hidden: true}
resources:
  inner: {type: lib/inner.yaml}
  value: {type: OS::Heat::Value, depends_on: inner, properties: {value: {get_param: word}}}
outputs:
  said: {value: {get_attr: [value, value]}}
"""
INNER = text_of({"resources": {"note": {"type": "OS::Heat::Value", "properties": {"value": {"get_file": "../a.txt"}}}}})
PAGE = "/stacks/show?name=web"


async def test_an_upload_takes_the_place_that_refers_to_it() -> None:
    """That may be in the stack's present files. Two places for one upload are refused."""
    uploads = [("file_name", "inner.yaml"), ("file_text", INNER), ("file_name", "a.txt"), ("file_text", "a")]
    assert (await read_source(Inputs([("template", OUTER), *uploads]), "demo")).files == {
        "lib/inner.yaml": INNER,
        "a.txt": "a",
    }
    assert (await read_source(Inputs(uploads), "demo", ["old/inner.yaml", "other"])).files.keys() == {
        "old/inner.yaml",
        "a.txt",
    }
    with pytest.raises(Refused, match="both"):
        await read_source(Inputs(uploads), "demo", ["one/a.txt", "two/a.txt"])


@pytest.mark.slow
async def test_only_the_plan_that_was_shown_is_applied(tmp_path: Path) -> None:
    """An edit or another's update shows a new plan, and a volume goes only with consent. Then every button works."""
    volume = {"resources": {"data": {"type": "OS::Cinder::Volume", "properties": {"size": 1}}}}
    async with served_api(tmp_path) as api:
        stacks = Stacks(api.cloud.service, None)
        member, stranger = await new_visitor(api), await new_visitor(api, "other", "bob")

        async def planned(path: str, shows: str, **form: object) -> dict:
            answer = await member.do(path, **form)
            assert answer["asks"]
            assert shows in answer["html"]
            return form | {"plan": FormDefaults(answer["html"]).values["plan"]}

        wrong = await member.post(
            "/stacks/create", new_name="web", template="\nresources: ]\noutputs:", template_name="a.yaml"
        )
        assert (wrong.status_code, "a.yaml:2" in wrong.text) == (400, True)
        huge = text_of(volume).replace(": 1}", ": 60000}")
        assert (await planned("/stacks/create", "cannot be applied", new_name="web", template=huge))["plan"] == [""]
        form = await planned("/stacks/create", "1 to create", new_name="app", template=text_of(volume))
        form = await planned("/stacks/create", "has changed", **form | {"new_name": "web"})
        assert await stacks.ask(ListStacks("demo")) == ()
        await member.do("/stacks/create", **form)
        stack = await stacks.settled("web", "CREATE_COMPLETE")
        assert (
            f"/volumes/show?name={(await stacks.ids('web'))['data']}"
            in (await member.get("/stacks/show", name="web")).text
        )
        form = await planned("/stacks/update", "Destroy this data", name="web", template=text_of({}))
        assert (await member.post("/stacks/update", **form)).json()["field"] == "destroy_data"
        await stacks.update("web", volume)
        await member.do("/stacks/update", **await planned("/stacks/update", "has changed", **form, destroy_data="data"))
        await stacks.settled("web", "UPDATE_COMPLETE")
        assert "No resources" in await member.read(PAGE)
        slow = {"type": "OS::Heat::TestResource", "properties": {"action_wait_secs": {"create": 600}}}
        await stacks.update("web", {"resources": {"slow": slow}}, expect=None)
        for label in ("Cancel operation", "Check", "Suspend", "Resume", "Delete"):
            await member.press(PAGE, label)
            await stacks.settled(stack.id, f"{'ROLLBACK' if 'Cancel' in label else label.upper()}_COMPLETE")
            for tab in ("show", "events", "outputs", "parameters"):
                assert (await member.get(f"/stacks/{tab}", name=stack.id)).status_code == 200
                assert (await stranger.get(f"/stacks/{tab}", name=stack.id)).status_code == 404


@pytest.mark.slow
async def test_taking_a_users_rights_names_the_stacks_that_stop(tmp_path: Path) -> None:
    """Only those that scale, and only once."""
    group = {"min_size": 0, "max_size": 1, "resource": {"type": "OS::Heat::RandomString"}}
    scaling = {"resources": {"group": {"type": "OS::Heat::AutoScalingGroup", "properties": group}}}
    async with served_api(tmp_path) as api:
        identity = api.backend.identity
        api.cloud.service.has_rights = partial(has_rights, identity)
        admin = await new_visitor(api, "ops", "root", admin=True)
        for name in ("ann", "bob", "cid"):
            user = (await identity.add_user("demo", name)).user
            stacks = Stacks(api.cloud.service, None, caller_of(user))
            await stacks.create(f"web-{name}", scaling)
            await stacks.create(f"plain-{name}", {})
        assert "web-ann in demo." in (await admin.get("/users/delete", user="demo:ann")).text
        assert "rights: web-ann in demo." in (await admin.do("/users/delete", user="demo:ann"))["html"]
        assert "rights: web-bob in demo." in (await admin.do("/users/disable", user="demo:bob"))["warning"]
        assert "warning" not in await admin.do("/users/delete", user="demo:bob")
        removed = await admin.do("/roles/remove", user="demo:cid", project="demo", role="member")
        assert "rights: web-cid in demo." in removed["warning"]

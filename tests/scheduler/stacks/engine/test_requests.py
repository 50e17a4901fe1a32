"""What the requests about stacks refuse and show."""

import uuid
from dataclasses import replace

import pytest

from ringstead.api.core.rights import Reader
from scheduler.errors import ServiceError
from scheduler.requests import stacks as requests
from scheduler.requests.projects import ClearProject
from scheduler.service.service import Caller
from scheduler.stacks.engine import events
from tests.scheduler.stacks.engine.conftest import scaling, sqlite_of, template, thing

ADMIN = Caller("root", admin=True)


async def test_bad_requests_change_nothing(autojump_clock, stacks):
    """Each gets its reason, and a repeated creation gets the same stack."""
    stack = await stacks.create("s", {}, id=(chosen := str(uuid.UUID(int=7))))
    assert await stacks.create("s", {}, id=chosen) == stack
    port = {"type": "OS::Neutron::Port", "properties": {"network": "nowhere"}}
    for reason, refused in (
        ("already", stacks.create("s", {})),
        ("Invalid stack name", stacks.create("1 s", {})),
        ("resources.p.properties.network.*nowhere", stacks.create("t", template(p=port))),
        ("Invalid tag", stacks.update("s", {}, tags=("a,b",))),
        ("timeout", stacks.update("s", {}, timeout_s=float("nan"))),
        ("new plan", stacks.update("s", {}, revision=stack.revision - 1)),
        ("nothing to cancel", stacks.do(requests.CancelStack, "s")),
        ("no resource", stacks.signal("s", "\0")),
    ):
        with pytest.raises(ServiceError, match=reason):
            await refused
    assert await stacks.ask(requests.ListStacks()) == (stack,)


async def test_a_patch_keeps_what_it_does_not_name(autojump_clock, stacks):
    """A new environment overrides old parameters, and cleared ones return to their defaults."""
    declared = {"parameters": {name: {"type": "string", "default": "default"} for name in "abc"}}
    wanted, environment = declared | template(n={"type": "My::Type"}), {"resource_registry": {"My::Type": "n.yaml"}}
    await stacks.create("s", wanted, {"a": "1", "b": "1"}, {"n.yaml": {}}, environment | {"parameters": {"c": "1"}})
    await stacks.update("s", "", environment={"parameters": {"b": "2"}}, patch=True, clear_parameters=("c",))
    shown = (await stacks.do(requests.ShowStack, "s")).parameters
    assert [shown[name] for name in "abc"] == ["1", "2", "default"]
    await stacks.update("s", {}, patch=True)


async def test_nested_stacks_are_read_but_not_changed(autojump_clock, stacks, things):
    """Outputs show the cloud as it is now, through groups and templates, and a broken one spoils no other."""
    outputs = {"label": {"value": {"get_attr": ["a", "label"]}}, "bad": {"value": {"get_param": "foo"}}}
    group = {"type": "OS::Heat::ResourceGroup", "properties": {"count": 2, "resource_def": {"type": "n.yaml"}}}
    outer = template(g=group) | {"outputs": {"labels": {"value": {"get_attr": ["g", "label"]}}}}
    await stacks.create("s", outer, files={"n.yaml": template(a=thing(label="1")) | {"outputs": outputs}})
    resources = await stacks.resources("s")
    things.alive[resources["g/1/a"].physical_id]["label"] = "2"
    assert await stacks.outputs("s") == {"labels": ["1", "2"]}
    shown = await stacks.do(requests.ShowStack, resources["g/1"].nested_name)
    assert shown.stack.parent_id == resources["g"].nested_id
    assert [(each.value, bool(each.error)) for each in shown.outputs] == [("2", False), (None, True)]
    assert list((await stacks.do(requests.ShowStackDocuments, shown.stack.parent_id)).template["resources"]) == [
        "0",
        "1",
    ]
    assert [len(await stacks.events("s", nested_depth=depth)) for depth in range(3)] == [4, 10, 18]
    assert len(await stacks.ask(requests.ListStacks(with_nested=True))) == 4
    with pytest.raises(ServiceError, match="is nested"):
        await stacks.delete(shown.stack.id)
    with pytest.raises(ServiceError, match="there is no stack"):
        await replace(stacks, caller=Caller("eve", "other")).resources(shown.stack.id)


async def test_events_are_bounded_and_paged(autojump_clock, stacks, monkeypatch):
    """A marker works in both orders, and after its event was dropped."""
    monkeypatch.setattr(events, "EVENT_COUNT_MAX", 6)
    monkeypatch.setattr(events, "_DROP_EVERY", 2)
    await stacks.create("s", template(a=thing()))
    first, second = await stacks.do(requests.ListStackEvents, "s", limit=2)
    assert await stacks.events("s", marker=second.id, newest_first=True) == [
        "s CREATE_IN_PROGRESS Stack CREATE started"
    ]
    await stacks.update("s", template(b=thing()))
    assert len(await stacks.events("s", marker=first.id)) == 6


async def test_a_deleted_stack_ends_with_its_project(autojump_clock, stacks):
    """Until then it is found by its id alone; a living stack keeps the project."""
    stack = await stacks.create("s", {})
    with pytest.raises(ServiceError, match=r"still has stacks \(1\)"):
        await stacks.service.ask(ADMIN, ClearProject("demo"))
    await stacks.delete("s")
    assert (await stacks.events(stack.id))[-1] == "s DELETE_COMPLETE Stack DELETE completed successfully"
    await stacks.service.ask(ADMIN, ClearProject("demo"))
    assert not await stacks.ask(requests.ListStacks(with_deleted=True))


async def test_secrets_are_sealed_and_hidden_from_readers(autojump_clock, stacks):
    """No hidden parameter, random string or signal URL is in the database, or in what a reader gets."""
    hidden = {"get_param": "p"}
    wanted = scaling(thing(label=hidden), r={"type": "OS::Heat::RandomString", "metadata": {"p": hidden}})
    wanted["parameters"] = {"p": {"type": "string", "hidden": True}}
    wanted["outputs"] |= {"p": {"value": hidden}, "r": {"value": {"get_resource": "r"}}}
    await stacks.create("s", wanted, {"p": "hunter2"})
    outputs = await stacks.outputs("s")
    wanted["resources"]["f"] = thing(label=hidden, fails=True)
    assert "with ******" in (await stacks.update("s", wanted, patch=True, expect="UPDATE_FAILED")).reason
    reader = replace(stacks, caller=Reader("demo:bob", "demo"))
    listed = await reader.do(requests.ListStackResources, "s", nested_depth=9, with_attributes=True)
    seen = [
        await reader.outputs("s"),
        await reader.events("s"),
        [(each, each.attributes, each.metadata) for each in listed],
    ]
    seen += [await stacks.do(requests.ShowStackDocuments, "s"), sqlite_of(stacks).serialize()]
    assert not [each for each in (outputs["p"], outputs["r"], outputs["url"][-40:]) if each in repr(seen)]
    with pytest.raises(ServiceError, match="role member"):
        await reader.do(requests.ShowStackDocuments, "s")

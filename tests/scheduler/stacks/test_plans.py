"""A plan names what applying it then does. The simulator's area `stacks` tries the same with random templates."""

from __future__ import annotations

from dataclasses import astuple, replace

import pytest

from scheduler.errors import ServiceError
from scheduler.requests.stack_plans import PlanStack
from scheduler.service.service import Caller
from scheduler.stacks.planning.changes import Decision
from scheduler.stacks.planning.differences import describe
from tests.support.stacks import source_of, stack_cloud

pytestmark = pytest.mark.slow


def of(kind, **properties):
    """A resource."""
    return {"type": kind if "." in kind else f"OS::{kind}", "properties": properties}


PORT = {
    "parameters": {"net": {"type": "string"}},
    "resources": {"port": of("Neutron::Port", network={"get_param": "net"})},
    "outputs": {"mac": {"value": {"get_attr": ["port", "mac_address"]}}},
}
FILES = {"port.yaml": PORT}


def ports(net="a", count=2):
    """A group of nested ports on one of two networks, and a value that reads them."""
    return {
        "resources": {
            net: of("Neutron::Net"),
            "group": of("Heat::ResourceGroup", count=count, resource_def=of("port.yaml", net={"get_resource": net})),
            "first": of("Heat::Value", value={"get_attr": ["group", "resource.0.mac"]}),
        }
    }


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        (ports(), ""),
        (ports(count=3), "update group, create group/2, create group/2/port"),
        (ports(count=1), "update group, delete group/1, delete group/1/port"),
        (
            ports("b", 1),
            (
                "create b, update group, update group/0, replace group/0/port, "
                "delete group/1, delete group/1/port, update first?, delete a"
            ),
        ),
    ],
)
async def test_changes_are_followed_through_groups_and_nested_templates(tmp_path, autojump_clock, template, expected):
    """Exactly the planned resources get another id, and a second plan is empty."""
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", ports(), files=FILES)
        before, plan = await stacks.ids("s"), await stacks.do(PlanStack, "s", source_of(template, files=FILES))
        changes = [each for each in plan.resources if each.action != "keep"]
        assert ", ".join(f"{each.action} {each.path}{'?' * (not each.is_certain)}" for each in changes) == expected
        await stacks.update("s", template, files=FILES, revision=plan.revision)
        moved = {path for path, _ in before.items() ^ (await stacks.ids("s")).items()}
        assert moved == {each.path for each in changes if each.action != "update"}
        again = await stacks.do(PlanStack, "s", source_of(template, files=FILES))
        assert {each.action for each in again.resources} == {"keep"}


async def test_a_plan_shows_no_secret(tmp_path, autojump_clock):
    """Neither the new value, nor an old one whose parameter is no longer hidden."""
    template = {"resources": {"v": of("Heat::Value", value={"get_param": "p"})}}
    hidden, shown = ({**template, "parameters": {"p": {"type": "string", "hidden": each}}} for each in (True, False))
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", hidden, {"p": "hunter1"})
        for source in (source_of(hidden, {"p": "hunter2"}), source_of(shown, {"p": "open"})):
            plan = await stacks.do(PlanStack, "s", source, with_properties=True)
            assert plan.resources[0].action == "update"
            assert "hunter" not in str(astuple(plan))


async def test_another_projects_stack_is_planned_as_a_missing_one(tmp_path, autojump_clock):
    """Its names and ids, also those of a nested stack, give the same answers as after its deletion."""

    async def answer(name, project):
        try:
            return await stranger.ask(PlanStack(name, project, source_of({}), patch=True, with_properties=True))
        except ServiceError as error:
            return error.kind, str(error)

    async with stack_cloud(tmp_path) as stacks:
        stranger = replace(stacks, caller=Caller("other:bob", "other"))
        root = await stacks.create("s", {"resources": {"inner": of("inner.yaml")}}, files={"inner.yaml": {}})
        nested = await stacks.settled((await stacks.resources("s"))["inner"].nested_id)
        names = (root.name, root.id, root.id[:8], nested.name, nested.id)
        cases = [(name, project) for name in names for project in ("other", "demo", "")]
        before = [await answer(*each) for each in cases]
        assert (before[0].stack_id, before[0].resources) == ("", ())
        await stacks.delete("s")
        assert [await answer(*each) for each in cases] == before


async def test_what_the_engine_would_refuse_is_a_problem(tmp_path, autojump_clock):
    """A restricted action and a missing external resource."""
    restricted = {"resource_registry": {"resources": {"a": {"restricted_actions": "update"}}}}
    resources = {"a": of("Neutron::Net", name="new"), "b": {"type": "OS::Neutron::Net", "external_id": "gone"}}
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", {"resources": {"a": of("Neutron::Net")}})
        plan = await stacks.do(PlanStack, "s", source_of({"resources": resources}, environment=restricted))
        assert [each.rpartition(": ")[2] for each in plan.problems] == [
            "the environment's restricted_actions forbid to update it",
            "the project has no such resource",
        ]


def test_only_the_differing_parts_are_shown():
    """An inserted item is one change, and a long text is cut around its change."""
    old, new = {"a": [1, 2, 3], "b": "x" * 500 + "old"}, {"a": [1, 9, 2, 3], "b": "x" * 500 + "new"}
    assert list(map(astuple, describe(old, new, Decision("replace", {"a", "b"}, {"b"}), ()))) == [
        ("a[1]", "(none)", "9", False),
        ("b", f'...{"x" * 20}old"', f'...{"x" * 20}new"', True),
    ]


async def test_an_unknown_custom_constraint_is_refused_by_name(tmp_path, autojump_clock):
    """Only the resource types know which kinds can be looked up."""
    flavor = {"type": "string", "default": "small", "constraints": [{"custom_constraint": "nova.flavour"}]}
    async with stack_cloud(tmp_path) as stacks:
        with pytest.raises(ServiceError, match=r"parameters.f: .* nova.flavour; did you mean nova.flavor\?"):
            await stacks.do(PlanStack, "s", source_of({"parameters": {"f": flavor}}))

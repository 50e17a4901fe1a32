"""OS::Heat::Stack."""

from __future__ import annotations

import pytest

from scheduler.errors import ServiceError
from scheduler.requests.stack_plans import PlanStack
from scheduler.stacks.hot.references import template_files
from tests.support.stacks import source_of, stack_cloud, text_of

INNER = {
    "parameters": {"word": {"type": "string"}, "pin": {"type": "string", "default": "none"}},
    "resources": {"note": {"type": "OS::Heat::TestResource", "properties": {"value": {"get_param": "word"}}}},
    "outputs": {
        "word": {"value": {"get_attr": ["note", "output"]}},
        "pin": {"value": {"get_param": "pin"}},
        "wrong": {"value": {"get_param": "gone"}},
    },
}
FILES = {"inner.yaml": INNER}


def inline(template: object = None, **properties: object) -> dict:
    return {"type": "OS::Heat::Stack", "properties": {"template": template or {"get_file": "inner.yaml"}, **properties}}


def outer(word: str) -> dict:
    member = inline(parameters={"word": "%index%"})
    return {
        "parameters": {"pin": {"type": "string", "hidden": True, "default": "hunter2"}},
        "resources": {
            "a": inline(parameters={"word": word, "pin": {"get_param": "pin"}}),
            "b": inline(text_of(INNER), parameters={"word": {"get_attr": ["a", "outputs", "word"]}}),
            "group": {"type": "OS::Heat::ResourceGroup", "properties": {"count": 2, "resource_def": member}},
        },
        "outputs": {
            "b": {"value": {"get_attr": ["b", "outputs"]}},
            "name": {"value": {"get_attr": ["a", "stack_name"]}},
            "words": {"value": {"get_attr": ["group", "outputs", "word"]}},
        },
    }


async def test_it_is_a_nested_stack(tmp_path, autojump_clock):
    """Plans look into it, an update changes it in place, and only what comes from a secret is hidden."""
    async with stack_cloud(tmp_path) as stacks:
        await stacks.create("s", outer("one"), files=FILES)
        outputs = await stacks.outputs("s")
        assert (outputs["b"], outputs["words"]) == ({"word": "one", "pin": "none", "wrong": None}, ["0", "1"])
        assert outputs["name"].startswith("s-a-")
        ids = await stacks.ids("s")
        plan = await stacks.do(PlanStack, "s", source_of(outer("two"), files=FILES), with_properties=True)
        changes = {each.path: [change.new for change in each.changes] for each in plan.resources}
        assert "two" in changes["a/note"][0]
        assert "hunter2" not in repr(plan)
        await stacks.update("s", outer("two"), files=FILES)
        assert ((await stacks.outputs("s"))["b"]["word"], await stacks.ids("s")) == ("two", ids)
        await stacks.delete("s")


@pytest.mark.parametrize(
    ("resource", "words"),
    [
        (inline(), "resources.a.properties.parameters: the property word is required"),
        (inline(parameters={"word": "a", "pinn": "b"}), "did you mean pin?"),
        (inline(parameters={"word": "a"}, context={"region_name": "two"}), "another region"),
        (inline({"get_attr": ["other", "output"]}), "must be known at the start"),
        (inline("no template"), "must be a YAML or JSON map"),
    ],
)
async def test_its_mistakes_are_found_at_once(tmp_path, autojump_clock, resource, words):
    """Before anything is made."""
    async with stack_cloud(tmp_path) as stacks:
        with pytest.raises(ServiceError) as caught:
            await stacks.create(
                "s", {"resources": {"a": resource, "other": {"type": "OS::Heat::TestResource"}}}, files=FILES
            )
    assert words in str(caught.value)


def test_the_client_sends_the_files_of_its_template():
    """So it must read that file as a template."""
    (reference,) = template_files(text_of({"resources": {"a": inline()}}), "top.yaml")
    assert (reference.key, reference.is_template) == ("inner.yaml", True)

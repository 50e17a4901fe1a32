"""What is declared as text keeps its spelling, and a stored stack keeps its values."""

from __future__ import annotations

import json
import textwrap

import pytest

from scheduler.records.applications.stack_source import StackSource
from scheduler.requests import stacks as requests
from scheduler.requests.stack_plans import PlanStack
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.quoting import Quoted, with_quotes
from tests.scheduler.stacks.hot.support import HEAD, bound, mistake
from tests.support.stacks import stack_cloud

TYPED = ("1.10", "012345", "NO", "true", "on", "0x1F", "1_000", "+7", ".5", "1.0e+3")
INNER = HEAD + "parameters: {p: {type: string}}"


@pytest.mark.parametrize("typed", TYPED)
def test_a_string_parameter_keeps_its_spelling(typed):
    """Wherever its value is written, also after characters of several bytes, a byte-order mark and CRLF."""
    declared = f"description: é😀\nparameters:\n  p: {{type: string, default: {typed}}}\n"
    assert bound(declared).parameters["p"] == typed
    assert bound(declared.replace("\n", "\r\n"), "\ufeff" + HEAD).parameters["p"] == typed
    for section in ("parameters", "parameter_defaults"):
        environment = f"{section}:\n  p: {typed}"
        assert bound(INNER, "", environments=(environment,)).parameters["p"] == typed
        assert bound(INNER, "", files={"e.yaml": environment}, environments=("e.yaml",)).parameters["p"] == typed


@pytest.mark.parametrize(
    ("resource", "environment"),
    [
        ("{type: inner.yaml, properties: {p: 1.10}}", ""),
        ("{type: inner.yaml, properties: {p: {if: [true, 1.10, 2]}}}", ""),
        ("{type: inner.yaml}", "parameter_defaults: {p: 1.10}"),
        ("{type: Mine, properties: {p: 1.10}}", "resource_registry: {Mine: inner.yaml}"),
        ("{type: Mine, properties: {p: 1.10}}", "resource_registry: {resources: {r: {Mine: inner.yaml}}}"),
        ("{type: OS::Heat::Stack, properties: {template: {get_file: inner.yaml}, parameters: {p: 1.10}}}", ""),
        ("{type: OS::Heat::ResourceGroup, properties: {resource_def: {type: inner.yaml, properties: {p: 1.10}}}}", ""),
    ],
)
def test_a_nested_template_declares_the_type(resource, environment):
    """However it is reached."""
    scope = bound(f"resources: {{r: {resource}}}", files={"inner.yaml": INNER}, environments=(environment,))
    while scope.resources:
        scope, _ = scope.sample(next(iter(scope.resources)))
    assert scope.parameters == {"p": "1.10"}


def test_other_types_keep_their_values():
    """Also where an alias repeats a value that is text in another place."""
    scope = bound("""parameters:
  text: {type: string, default: &a 010}
  number: {type: number, default: *a}
  flag: {type: boolean, default: &b NO}
  word: {type: string, default: *b}
  data: {type: json, default: {a: 1.10, b: NO}}
  list: {type: comma_delimited_list, default: [1.10, NO, 3]}
  single: {type: comma_delimited_list, default: 1.10}""")
    assert scope.parameters == {
        "text": "010",
        "number": 8,
        "flag": False,
        "word": "NO",
        "data": {"a": 1.1, "b": False},
        "list": ["1.10", "NO", "3"],
        "single": ["1.10"],
    }


def test_allowed_values_keep_their_spelling():
    """Heat's clients send `true` as a boolean, which must still be allowed."""
    text = "parameters: {p: {type: string, constraints: [allowed_values: [1.10, NO, true]]}}"
    for value in ("1.10", "NO", "true", True):
        assert bound(text, parameters={"p": value}).parameters["p"] == str(value)
    assert "one of 1.10, NO, true" in mistake(text, parameters={"p": "1.1"})


def test_properties_and_inserted_values_keep_their_spelling():
    """No type is declared in a function, so `true` is what Heat makes of it."""
    scope = bound("""resources:
  s:
    type: OS::Nova::Server
    properties:
      flavor: a
      image: 22.10
      admin_pass: 012345
      config_drive: yes
      metadata: {country: NO}
      user_data: {str_replace: {template: V D, params: {V: 1.10, D: true}}}
  v: {type: OS::Heat::Value, properties: {type: string, value: 1.10}}""")
    server = scope.drafts["s"].values.properties
    names = ("image", "admin_pass", "config_drive", "metadata", "user_data")
    assert [server[name] for name in names] == ["22.10", "012345", True, {"country": "NO"}, "1.10 True"]
    assert scope.drafts["v"].values.properties["value"] == "1.10"


def test_json_keeps_the_spelling_of_numbers():
    """Numbers within strings don't confuse it."""
    parameters = '{"n": {"type": "number", "default": 2.50}, "p": {"type": "string", "default": 1.10}}'
    text = f'{{"heat_template_version": "pike", "description": "\\" 3.30", "parameters": {parameters}}}'
    assert bound(text, "").parameters == {"n": 2.5, "p": "1.10"}


def test_a_comparison_with_heats_spelling_gives_a_warning():
    """Its condition would silently differ from Heat's."""
    text = HEAD + "parameters: {p: {type: string, default: true}}\nconditions: {c: {equals: [{get_param: p}, 'True']}}"
    (found,) = with_quotes(StackSource(text), resource_types()).warnings
    assert found.startswith("template:2: true and false keep their spelling")
    assert not with_quotes(StackSource(text.replace("True", "true")), resource_types()).warnings


SCALED = f"""{HEAD}
parameters:
  pin: {{type: string, hidden: true, default: 012345}}
  other: {{type: string, default: a}}
resources:
  group:
    type: OS::Heat::AutoScalingGroup
    properties:
      min_size: 1
      max_size: 2
      resource: {{type: OS::Heat::TestResource, properties: {{value: {{get_param: pin}}, update_replace: true}}}}
  grow:
    type: OS::Heat::ScalingPolicy
    properties:
      auto_scaling_group_id: {{get_resource: group}}
      adjustment_type: change_in_capacity
      scaling_adjustment: 1
outputs:
  pins: {{value: {{get_attr: [group, outputs_list, output]}}}}
"""


@pytest.mark.medium
async def test_a_stored_stack_keeps_its_values_until_its_files_are_sent_again(tmp_path, monkeypatch, autojump_clock):
    """Release 0.4 stored sources without quotes. The plan of the update warns, and shows no value."""
    async with stack_cloud(tmp_path) as stacks:
        with monkeypatch.context() as earlier:
            earlier.setattr("scheduler.service.stack.sources.with_quotes", lambda source, *_: Quoted(source))
            await stacks.create("s", SCALED)
        await stacks.crash()
        stacks.start()
        await stacks.signal("s", "grow")
        await stacks.settled("s")
        ids = await stacks.ids("s")
        patch = StackSource("", parameters={"other": "b"})
        await stacks.do(requests.UpdateStack, "s", patch, patch=True, expect="UPDATE_COMPLETE")
        assert (await stacks.outputs("s"), await stacks.ids("s")) == ({"pins": ["5349", "5349"]}, ids)

        plan = await stacks.do(PlanStack, "s", StackSource(SCALED))
        assert [each.split(":")[0] for each in plan.warnings] == ["the parameter pin changes"]
        assert "12345" not in json.dumps(plan.warnings)
        await stacks.update("s", SCALED)
        assert await stacks.outputs("s") == {"pins": ["012345", "012345"]}


_EMBEDDED = HEAD + "description: é😀\nparameters:\n  p: {type: string}\n\n  q: {type: string, default: 012}\n"
_EMBEDDED += "  n: {type: number, default: 1.10}\n"


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "written",
    [
        "|\n" + textwrap.indent(_EMBEDDED, "        "),
        "\n" + textwrap.indent(_EMBEDDED, "        "),
        json.dumps(_EMBEDDED, ensure_ascii=False) + "\n",
    ],
    ids=["block", "map", "string"],
)
def test_a_template_within_a_template_declares_the_type(written, line_end):
    """Its arguments and its defaults keep their spelling, and lines keep their numbers."""
    text = HEAD + "resources:\n  r:\n    type: OS::Heat::Stack\n    properties:\n"
    text += f"      template: {written}      parameters: {{p: 1.10}}\n"
    text = text.replace("\n", line_end)
    assert bound(text, "").sample("r")[0].parameters == {"p": "1.10", "q": "012", "n": 1.1}
    assert with_quotes(StackSource(text), resource_types()).source.template.count("\n") == text.count("\n")


def test_a_template_within_json_declares_the_type():
    """As OpenStack's client sends it. The same text in another property stays."""
    inner = {"type": "OS::Heat::Stack", "properties": {"template": _EMBEDDED, "parameters": {"p": "x"}}}
    other = {"type": "OS::Heat::Value", "properties": {"value": _EMBEDDED}}
    text = json.dumps({"heat_template_version": "2021-04-16", "resources": {"r": inner, "other": other}})
    assert bound(text, "").sample("r")[0].parameters["q"] == "012"
    quoted = with_quotes(StackSource(text), resource_types()).source.template
    assert json.loads(quoted)["resources"]["other"] == other

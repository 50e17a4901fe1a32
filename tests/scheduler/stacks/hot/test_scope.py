"""Dependencies, environments, nested stacks and secrets."""

from __future__ import annotations

import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from scheduler.stacks.hot import limits
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.references import environment_files, template_files
from scheduler.stacks.hot.schema import BadProperty, Member
from scheduler.stacks.hot.validation import validate
from tests.scheduler.stacks.hot.support import HEAD, bound, mistake, warning

CLOUD = SimpleNamespace(reference=lambda name: f"id of {name}", attribute=lambda _, path: f"the {path[0]}")
INNER = f"""{HEAD}
parameters: {{a: {{type: string}}, n: {{type: number, default: 1}}}}
resources:
  r: {{type: Thing, properties: {{any: {{get_param: a}}, size: {{get_param: n}}}}, metadata: {{resource_facade: metadata}}}}
  extra: {{type: Thing, condition: {{equals: [{{get_param: a}}, more]}}}}
outputs: {{a: {{value: {{get_param: a}}}}, n: {{value: {{get_param: n}}}}, wrong: {{value: {{get_param: foo}}}}}}
"""
FILES = {"inner.yaml": INNER}


def test_dependencies():
    """A false condition gives none, and a hidden one yields to a cycle."""
    scope = bound("""resources:
  a: {type: Thing, properties: {needs: x, any: {if: [true, {get_resource: b}, {get_resource: d}]}}, depends_on: unused}
  b: {type: Thing}
  c: {type: Thing, properties: {gives: x}}
  d: {type: Thing, properties: {gives: x}, depends_on: [a]}
  unused: {type: Not::Offered, condition: false}""")
    found = [(name, "".join(sorted(each.depends_on))) for name, each in scope.resources.items()]
    assert found == [("b", ""), ("c", ""), ("a", "bc"), ("d", "a")]
    assert scope.evaluate("a", CLOUD).properties["any"] == "id of b"


@pytest.mark.slow
def test_a_long_chain_needs_no_recursion():
    """Nor does the secret that it passes on."""
    link = "  r%d: {type: OS::Heat::Value, properties: {value: {get_attr: [r%d, value]}}}\n"
    scope = bound(
        "resources:\n" + "".join(link % (i, i + 1) for i in range(1000)) + "  r1000: {type: OS::Heat::RandomString}"
    )
    assert (list(scope.resources)[-1], scope.resources["r0"].secret) == ("r0", {"value"})


def test_environments_merge_in_order():
    """The request's parameters come last, and an immutable one can't change."""
    text = "parameters: {j: {type: json}, l: {type: comma_delimited_list}, s: {type: string, immutable: true}}"
    first = "parameters: {j: {a: [1]}, s: one}\nparameter_defaults: {l: a}"
    second = first.replace("1", "2") + "\nparameter_merge_strategies: {default: merge, j: deep_merge}"
    scope = bound(text, environments=(first, second), parameters={"s": 3})
    assert scope.parameters == {"j": {"a": [1, 2]}, "l": ["a", "a"], "s": "3"}
    with pytest.raises(TemplateError, match="immutable and may not be updated: s"):
        scope.check_immutable({"s": "4"})


def test_the_registry():
    """A template can wrap the type that it stands for, and hooks reach into it."""
    environment = """parameter_defaults: {a: x}
resource_registry:
  Thing: ../inner.yaml
  My::*: OS::Heat::*
  resources: {b: {Thing: My::None, restricted_actions: replace}, a: {"r*": {hooks: [pre-create]}}}"""
    files = FILES | {"env/a.yaml": environment}
    scope = bound("resources: {a: {type: Thing}, b: {type: Thing}}", files=files, environments=("env/a.yaml",))
    inner, b = scope.sample("a")[0].resources["r"], scope.resources["b"]
    assert (inner.type.name, inner.hooks) == ("Thing", {"pre-create"})
    assert (b.type.name, b.restricted_actions) == ("OS::Heat::None", {"replace"})
    assert [(each.key, each.where) for each in environment_files(environment, "env/a.yaml")] == [
        ("inner.yaml", "env/a.yaml:3")
    ]


def test_a_file_is_the_one_beside_its_template():
    """The client and the controller agree on that."""
    inner = HEAD + "outputs: {o: {value: {get_file: ./run.sh}}}"
    scope = bound(
        "resources: {a: {type: lib/a.yaml}}", files={"lib/a.yaml": inner, "run.sh": "top", "lib/run.sh": "lib"}
    )
    assert scope.sample("a")[0].output("o", None) == "lib"
    assert [each.key for each in template_files(inner, "lib/a.yaml")] == ["lib/run.sh"]


def test_a_nested_template():
    """Its conditions stay open until its properties are known, and a wrong output fails only when read."""
    text = """resources:
  t: {type: Thing}
  n: {type: inner.yaml, metadata: {k: v}, properties: {a: {get_attr: [t, address]}}}"""
    scope = bound(text, files=FILES)
    assert not scope.sample("n")[0].resources["extra"].is_certain
    child = scope.child("n", scope.evaluate("n", CLOUD), Identity())
    assert (list(child.resources), child.output("a", CLOUD)) == (["r"], "the address")
    assert child.evaluate("r", CLOUD).metadata == {"k": "v"}
    with pytest.raises(TemplateError, match=r"inner.yaml:7: .*The Parameter \(foo\) was not provided"):
        child.output("wrong", CLOUD)


GROUP = """resources:
  g:
    type: OS::Heat::ResourceGroup
    properties:
      count: 2
      resource_def: {type: inner.yaml, properties: {a: x, n: '1%index%'}}
"""


def test_members_are_checked():
    """Also the attributes that are read of them."""
    bound(GROUP, files=FILES)
    assert mistake(GROUP.replace("1%index%", "x"), files=FILES).startswith(
        "app.yaml:7: resources.g.properties.resource_def.properties.n: "
    )
    assert "did you mean refs?" in mistake(GROUP + "  t: {type: Thing, metadata: {get_attr: [g, ref]}}", files=FILES)
    assert "did you mean refs?" in warning(GROUP + "outputs: {o: {value: {get_attr: [g, ref]}}}", files=FILES)


def test_the_mistakes_of_an_empty_group_are_warnings():
    """At any depth. Its definition is hidden, because it may hold a secret."""
    empty = GROUP.replace("count: 2", "count: 0")
    assert "once the group g has members" in warning(empty.replace("1%index%", "x"), files=FILES)
    assert "must be at least 1" in warning(empty.replace("1%index%", "0"), files=FILES)
    assert "did you mean refs?" in warning(empty + "  t: {type: Thing, metadata: {get_attr: [g, ref]}}", files=FILES)
    scope = bound(empty.replace("1%index%", "x") + "outputs: {o: {value: {get_attr: [g, a]}}}", files=FILES)
    assert scope.resources["g"].secret == {"resource_def"}
    assert not scope.is_secret_output("o")


def test_an_empty_scaling_group_is_checked():
    """An alarm can give it members."""
    text = """resources:
  g:
    type: OS::Heat::AutoScalingGroup
    properties: {min_size: 0, max_size: 1, resource: {type: Thing, properties: {size: 0}}}"""
    assert "must be at least 1" in mistake(text)


def test_former_members_do_not_count(monkeypatch):
    """A scaling group gives each new member a new name."""
    monkeypatch.setattr(limits, "RESOURCES_MAX", 5)
    scope = bound("resources: {g: {type: Thing}}", files=FILES)
    for name in "abcdefg":
        group = scope.group("g", {name: Member("inner.yaml", {"a": "x"})}, Identity())
        group.child(name, group.evaluate(name, CLOUD), Identity())


def test_secrets_follow_the_functions():
    """Through groups and nested templates, but not into what only stands beside them."""
    text = """parameters: {p: {type: string, hidden: true, default: hunter2}}
resources:
  t: {type: Thing, properties: {flavor_id: {digest: [md5, {get_param: p}]}}}
  g:
    type: OS::Heat::ResourceGroup
    properties: {resource_def: {type: inner.yaml, properties: {a: {get_attr: [t, password]}, n: 2}}}
outputs:
  list: {value: {get_attr: [g, a]}}
  one: {value: {get_attr: [g, resource.0.a]}}
  all: {value: {get_attr: [t]}}
  plain: {value: [{get_attr: [g, n]}, {get_attr: [g, refs]}, {get_attr: [t, address]}, {get_attr: [t, show]}]}
"""
    scope = bound(text, files=FILES)
    assert list(filter(scope.is_secret_output, scope.outputs)) == ["list", "one", "all"]
    member = scope.sample("g")[0].sample("0")[0]
    assert (scope.resources["t"].secret, member.resources["r"].secret) == ({"flavor"}, {"any"})
    assert (scope.shown_parameters()["p"], member.hidden) == ("******", {"a"})
    (lookup,) = validate(scope)
    assert lookup.value not in str(lookup.error(f"no {lookup.value}"))
    assert scope.locate("t", BadProperty(f"hunter2 {lookup.value}")).problem == "****** ******"
    assert "hunt" not in warning(text + "  o: {value: {get_file: {str_split: [e, {get_param: p}, 0]}}}", files=FILES)


def test_the_manuals_examples():
    """They are valid, and the message is the real one."""
    manual = (Path(__file__).parents[4] / "docs/reference/templates.md").read_text()
    template, environment = re.findall(r"```yaml\n(.*?)```", manual, re.DOTALL)
    assert bound(template, "", environments=(environment,)).evaluate("uploads", CLOUD).properties["versioning"]
    assert mistake(template.replace("lifecycle", "lifecyle"), "") in manual


@pytest.mark.parametrize(
    ("body", "is_template"),
    [
        ("{type: web.yaml, properties: {template: {get_file: x}}}", False),
        ("{type: OS::Heat::Stack, properties: {template: {get_file: x}}}", True),
        ("{properties: {resource_def: {type: OS::Heat::Stack, properties: {template: {get_file: x}}}}}", True),
    ],
)
def test_a_parameter_that_is_called_template_may_get_any_file(body, is_template):
    """A client parses the files that are templates, and refuses those that are not YAML."""
    (found,) = (each for each in template_files(f"resources: {{a: {body}}}", "top.yaml") if each.key == "x")
    assert found.is_template is is_template

"""What a user reads about a wrong or excessive template."""

from __future__ import annotations

import itertools
import json
import re

import pytest

from ringstead_common.messages import short_message
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot import advice
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.limits import Meter
from scheduler.stacks.hot.patterns import Pattern
from tests.scheduler.stacks.hot.support import HEAD, bound, mistake, warning

THING = "resources:\n  db: {type: Thing}\n  web:\n    type: Thing\n"
PROPERTY = THING + "    properties:\n      "


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("resorces: {}", 2, "unknown section resorces; did you mean resources?"),
        ("resources:\n\ta: b", 3, "indent with spaces"),
        ("description: \x07", 2, "control character"),
        ("description: !Ref a", 2, "YAML tags"),
        ("description: &a [*a]", 2, "no complete anchor"),
        ("resources:\n  a: {type: OS::Nova::Sever}", 3, "did you mean OS::Nova::Server?"),
        ("resources:\n  a: {type: 'http://127.0.0.1/a.yaml'}", 3, "fetches no URL"),
        ("resources:\n  a/b: {type: Thing}", 3, "can't have a `/`"),
        ("conditions:\n  a: {not: b}\n  b: {not: a}\n" + THING + "    condition: a", 4, "depends on itself"),
        ("conditions:\n  a: {get_resource: b}\n" + THING + "    condition: a", 3, "a condition can't use get_resource"),
        ("parameters:\n  a: {type: string}", 3, "The Parameter (a) was not provided."),
        (THING + "outputs:\n  a: {value: {get_attr: [db, adress]}}", 7, "did you mean address?"),
        (THING + "outputs:\n  a: {value: {get_attr: [dbb, address]}}", 7, "did you mean db?"),
        (THING + "  db: {type: Other}", 6, "the key db appears twice"),
        (THING + "    depends_on: dbb", 6, "did you mean db?"),
        (THING + "    depends_on: web", 4, "web -> web"),
        (THING + "    deletion_policy: Snapshot", 6, "Delete or Retain"),
        (
            PROPERTY + "flavour: a",
            7,
            "resources.web.properties.flavour: unknown property flavour; did you mean flavor?",
        ),
        (PROPERTY + "size: 0", 7, "must be at least 1"),
        (PROPERTY + "disks:\n      - bus: ide\n      - bus: usb", 9, "write ide"),
        (PROPERTY + "flavor: {get_parm: a}", 7, "unknown function get_parm; did you mean get_param?"),
        (PROPERTY + "flavor: {get_attr: [db, adress]}", 7, "did you mean address?"),
        (PROPERTY + "flavor: {get_resource: {get_attr: [db, address]}}", 7, "can't come from a resource"),
        (PROPERTY + "flavor: {list_join: [a, b]}", 7, "write list_join: [SEPARATOR, LIST, ...]"),
        (PROPERTY + "flavor: {Ref: db}", 7, "use get_resource"),
        (PROPERTY + "flavor: {yaql: {}}", 7, "yaql lacks expression"),
        ("resources:\n  a: {type: OS::Heat::SoftwareDeployment}", 3, "as its user_data"),
        ("resources:\n  a: {type: OS::Mistral::CronTrigger}", 3, "use Ringstead::BackupSchedule"),
        ("resources:\n  a: {type: AWS::EC2::Instance}", 3, "use OS::Nova::Server"),
        ("resources:\n  a: {type: OS::Cinder::VolumeType}", 3, "use `openstack volume type create`"),
        (
            "resources:\n  a: {type: OS::Neutron::Net, properties: {dns_domain: a}}",
            3,
            "dns_domain is not supported: remove",
        ),
        ("resources:\n  a: {type: Thing\u200b}", 3, "remove the invisible character U+200B zero width space"),
        ("resources:\n\u00a0\u00a0a: {type: Thing}", 3, "a plain space instead of U+00A0"),
        ("resources:\n  a:\n    type:\u00a0Thing", 3, "U+00A0"),
        ("description: a\nresources:\u00a0{}\noutputs: {}", 4, "U+00A0 no-break space in line 3"),
        ("parameters:\n  a\ufeff: {type: string}", 3, "byte-order mark"),
        (PROPERTY + "fla\u00advor: a", 7, "U+00AD soft hyphen"),
        (PROPERTY + "size: 1\u2060", 7, "U+2060 word joiner"),
        (PROPERTY + "flavor: {\u00a0get_param: a}", 7, "U+00A0"),
    ],
)
def test_a_mistake_has_its_line_and_advice(text, line, words):
    """Also with a byte-order mark and CRLF."""
    message = mistake(text)
    assert message.startswith(f"app.yaml:{line}: ")
    assert words in message
    assert mistake(text.replace("\n", "\r\n"), "\ufeff" + HEAD) == message


def test_invisible_characters_in_the_names_of_given_values():
    """The names look right on the screen."""
    text = "parameters: {size: {type: number, default: 1}}"
    assert "U+200B" in mistake(text, parameters={"size\u200b": 2})
    assert "U+200B" in mistake(text, environments=("parameters:\n  size\u200b: 2",))
    assert "U+200B" in warning(text, environments=("parameter_defaults:\n  size\u200b: 2",))


def test_advice_names_only_types_that_exist():
    """And no type that exists has advice."""
    types = resource_types()
    named = re.findall(r"\w+::[\w:]+", " ".join(advice._TYPES.values()))
    assert set(named) <= types.keys()
    assert not [name for name in types for pattern in advice._TYPES if re.fullmatch(pattern, name)]
    for name, lacked in advice._PROPERTIES.items():
        assert not lacked.keys() & types[name].properties.keys()


MANY = """parameters:
  count: {type: number, default: many}
  name: {type: strin}
  zone: {type: string}
resources:
  a:
    type: Thing
    properties:
      flavour: small
      size: 0
      any: [{get_param: nam}, {get_param: count}, {get_resource: c}]
  b: {type: Thin, properties: {size: {get_resource: nothing}}}
  c: {type: inner.yaml, depends_on: z}
  d: {type: OS::Nova::Server, properties: {flavour: small, image: {get_attr: [b, image]}}}
outputs:
  o: {value: {get_attr: [a, adress]}}
"""


def test_all_mistakes_are_reported_at_once():
    """Each has its own line, and none is the consequence of another."""
    inner = HEAD + "parameters: {p: {type: string}}\nresources:\n  r: {type: Thing, properties: {size: x}}"
    files = {"inner.yaml": inner, "env.yaml": "parameters:\n  zome: a"}
    with pytest.raises(TemplateError) as caught:
        bound(MANY, files=files, environments=("env.yaml",))
    assert [": ".join(each.split(": ")[:2]) for each in str(caught.value).split("\n")] == [
        "app.yaml:3: parameters.count",
        "app.yaml:4: parameters.name.type",
        "app.yaml:10: resources.a.properties.flavour",
        "app.yaml:11: resources.a.properties.size",
        "app.yaml:12: resources.a.properties.any.0",
        "app.yaml:13: resources.b.type",
        "app.yaml:13: resources.b.properties.size",
        "app.yaml:14: resources.c.properties",
        "app.yaml:14: resources.c.depends_on.0",
        "app.yaml:15: resources.d.properties.flavour",
        "app.yaml:17: outputs.o.value",
        "env.yaml:2: parameters.zome",
        "inner.yaml:4: resources.r.properties.size",
    ]


def test_a_report_of_very_many_mistakes_says_that_it_is_incomplete():
    """It fits into one message."""
    with pytest.raises(TemplateError) as caught:
        bound("resources:\n" + "".join(f"  r{i}: {{type: Thing, properties: {{size: 0}}}}\n" for i in range(60)))
    assert re.search(r"\nand at least \d+ more$", str(caught.value))
    assert short_message(str(caught.value)) == str(caught.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("parameter_groups: [{help: a, parameters: []}]", "2: parameter_groups.0.help: unknown key help"),
        ("conditions:\n  a: {equals: [{get_param: gone}, 1]}", "3: conditions.a.equals.0: The Parameter (gone)"),
        ("outputs:\n  a: {value: {get_atr: [a, b]}}", "did you mean get_attr? The output a will have no value."),
        ("outputs:\n  a: {value: {get_resource: gone}}", "3: outputs.a.value: unknown resource gone"),
        (
            "resources:\n  a: {type: OS::Nova::Server, properties: {flavor: a, image: b, admin_user: c}}",
            "3: resources.a.properties.admin_user: It has no effect",
        ),
        ("resources:\n  a: {type: OS::Heat::TestResource, properties: {client_name: nova}}", "It has no effect"),
    ],
)
def test_a_part_without_effect_gives_a_warning(text, words):
    """Heat deploys such templates."""
    assert words in warning(text)


def test_a_key_may_be_repeated_with_its_value():
    """Nothing is lost."""
    assert bound(THING + "  db: {type: Thing}").resources.keys() == {"db", "web"}
    assert "appears twice" in mistake("description: 1\ndescription: true")


def test_json_has_lines_only_if_it_has_several():
    """Heat's clients send one line."""
    template = {"heat_template_version": "pike", "resources": {"a": {"type": "Thin"}}}
    assert mistake(json.dumps(template), "").startswith("app.yaml: resources.a.type: unknown")
    assert mistake(json.dumps(template, indent="\t"), "").startswith("app.yaml:5: ")
    assert "UTF-16" in mistake(HEAD.encode("utf-16-le").decode(), "")


@pytest.mark.parametrize(
    ("kind", "constraint", "good", "bad"),
    [
        ("number", "range: {min: 1, max: 2}", "1.5", "777"),
        ("number", "modulo: {step: 2, offset: 1}", 3, "778"),
        ("number", "allowed_values: ['1']", 1, "nan"),
        ("boolean", "allowed_values: [true]", "Yes", "perhaps"),
        ("json", "length: {max: 1}", '{"a": 1}', "{hunter2"),
        ("comma_delimited_list", "allowed_values: [1, 2]", "2,1", "1,hunter2"),
        ("string", "allowed_pattern: '(a+)+b'", "aab", "a" * 60),
        ("string", "custom_constraint: net_cidr", "fd00::/64", "192.0.2.1"),
    ],
)
def test_constraints(kind, constraint, good, bad):
    """A refusal points to where the value was written, and does not quote it."""
    text = f"parameters: {{p: {{type: {kind}, constraints: [{{{constraint}}}]}}}}"
    bound(text, parameters={"p": good})
    message = mistake(text, files={"env.yaml": f"parameters:\n  p: '{bad}'"}, environments=("env.yaml",))
    assert message.startswith("env.yaml:2: parameters.p: Parameter 'p' is invalid")
    assert bad not in message


def test_patterns_agree_with_python():
    """On all short strings of a small alphabet."""
    texts = ["".join(each) for length in range(5) for each in itertools.product("aB1", repeat=length)]
    for pattern in (
        r"^(?=.*\d)(?!B).{2,3}$",
        r"(a|aB)*?1?",
        r"(?i)(b?){2,}[^b]\b",
        r"(a*)*(?i:b)(?<!aB)",
        r"(a{1,2}|B){2}|",
    ):
        ours = Pattern(pattern, Meter())
        assert [each for each in texts if ours.matches(each, Meter())] == list(
            filter(re.compile(pattern).fullmatch, texts)
        )


def doubling(call: str) -> str:
    """A call that is its own argument `@`, ten times over."""
    text = "xxxxxxxxxx"
    for _ in range(10):
        text = call.replace("@", text)
    return f"{PROPERTY}any: {text}"


GROUP = "{type: OS::Heat::ResourceGroup, properties: {count: 100, resource_def: %s}}"
BOMBS = {
    "aliases": ("a0: &a0 x\n" + "".join(f"a{i + 1}: &a{i + 1} [{f'*a{i},' * 9}]\n" for i in range(12)), "32 MiB"),
    "depth": ("a: " + "[" * 100_000, "more than 64 deep"),
    "size": ("#" * (8 << 20), "8 MiB"),
    "str_replace": (doubling("{str_replace: {template: xxxxxxxxxx, params: {x: @}}}"), "16 MiB"),
    "list_join": (doubling("{list_join: [@, [a, a, a, a, a, a, a, a, a]]}"), "16 MiB"),
    "repeat": (doubling("{repeat: {for_each: {A: [1, 2, 3, 4, 5, 6, 7, 8]}, template: @}}"), "16 MiB"),
    "pattern": (
        "parameters: {p: {type: string, default: a, constraints: [allowed_pattern: '(a?){999999999}']}}",
        "too long",
    ),
    "conditions": ("conditions:\n" + "".join(f"  c{i}: {{not: c{i + 1}}}\n" for i in range(999)), "too deeply"),
    "groups": ("resources:\n  a: " + GROUP % (GROUP % "{type: Thing}"), "5,000 resources"),
    "recursion": ("resources: {a: {type: self.yaml}}", "includes itself"),
    "total": (
        "resources:\n" + "".join(f"  r{i}: {{type: Thing, metadata: {{a: {{get_file: big}}}}}}\n" for i in range(200)),
        "128 MiB",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BOMBS)
def test_excess_is_refused_with_its_limit(name):
    """It is never built."""
    text, words = BOMBS[name]
    assert words in mistake(text, files={"self.yaml": HEAD + BOMBS["recursion"][0], "big": "x" * (1 << 20)})

"""The intrinsic functions, with known and unknown arguments."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.schema import Unknown
from scheduler.stacks.hot.sizes import comparison_key
from scheduler.stacks.hot.versions import CONDITION_FUNCTIONS, FUNCTIONS
from tests.scheduler.stacks.hot.support import HEAD, bound

OLDEST = "heat_template_version: 2013-05-23\n"
PARAMETERS = """parameters:
  map: {type: json, default: {a: [1, {b: 2}], call: {get_param: map}}}
  list: {type: comma_delimited_list, default: "x, y"}
"""
CASES = {
    "get_param: [map, a, '1', b]": 2,
    "get_param: [map, missing]": "",
    "get_param: [map, call]": {"get_param": "map"},
    "get_param: list": ["x", " y"],
    "list_join: ['-', [a, null], null, [{b: 1, a: 2}]]": 'a--{"a": 2, "b": 1}',
    "str_replace: {template: $a $ab $c $d, params: {$a: $c, $ab: [1], $c: true, $d: null}}": "$c [1] True ",
    "str_replace: {template: abcd, params: {ab: 1, bcd: 2}}": "a2",
    "str_split: [',', 'a,b', '1']": "b",
    "repeat: {for_each: {A: [x, y], B: {k: 1}}, template: {A: [A-B, 1]}}": [{"x": ["x-k", 1]}, {"y": ["y-k", 1]}],
    "repeat: {for_each: {A: [a, b], B: [c, d]}, template: AB, permutations: false}": ["ac", "bd"],
    "digest: [MD5, a]": "0cc175b9c0f1b6a831c399e269772661",
    "map_merge: [{a: 1, b: 1}, null, {b: 2}]": {"a": 1, "b": 2},
    "map_replace: [{a: x, b: [x]}, {keys: {a: c}, values: {x: z}}]": {"c": "z", "b": ["x"]},
    "list_concat_unique: [[1, {a: 1}], null, [{a: 1}, 2, 1]]": [1, {"a": 1}, 2],
    "list_concat_unique: [[1, 1.0, '1', [1], '[1]', 1.5]]": [1, "1", [1], "[1]", 1.5],
    "filter: [[null, ''], [a, '', null]]": ["a"],
    "contains: [x, {get_param: list}]": True,
    "make_url: {scheme: http, username: a@b, host: '::1', port: 80, path: a b, query: {q: /&}}": (
        "http://a%40b@[::1]:80/a%20b?q=/%26"
    ),
    "if: [{and: [true, {not: {equals: [1, '1']}}]}, a, {get_resource: missing}]": "a",
    "a: {if: [false, 1]}, b: [{if: [false, 1]}, {if: [true, 2]}]": {"b": [2]},
    "day: 2020-01-02, mode: 0644, flag: on, text: '1'": {"day": "2020-01-02", "mode": 420, "flag": True, "text": "1"},
    "a: &a {b: 1, c: 1}, d: {c: 2, <<: *a}": {"a": {"b": 1, "c": 1}, "d": {"b": 1, "c": 2}},
}
OLD_CASES = {
    "Fn::Select: ['1', {Ref: list}]": " y",
    """Fn::Select: [a, '{"a": 1}']""": 1,
    "Fn::Join: ['-', {Fn::Split: [',', {Fn::Base64: 'a,b'}]}]": "a-b",
    "Fn::Replace: [{a: b}, cat]": "cbt",
    "Fn::MemberListToMap: [K, V, [.member.0.K=a, .member.0.V=b]]": {"a": "b"},
    "filter: data": {"filter": "data"},
}
ID, OPEN = Unknown("r", is_reference=True), "{equals: [{get_param: 'OS::stack_id'}, a]}"
UNKNOWN_CASES = {
    "list_concat: [[a], [{get_resource: r}]]": ["a", ID],
    "list_join: ['', [{get_resource: r}]]": Unknown("r"),
    "str_replace: {template: a, params: {unused: {get_resource: r}}}": "a",
    "repeat: {for_each: {A: [{get_resource: r}]}, template: [A, xA, b]}": [[ID, Unknown("r"), "b"]],
    "contains: [a, [{get_resource: r}, a]]": True,
    "contains: [b, [{get_resource: r}, a]]": Unknown("r"),
    "list_concat_unique: [[{get_attr: [r, address]}, {get_attr: [r, password]}]]": Unknown("r"),
    f"if: [{{or: [{OPEN}, true]}}, a, b]": "a",
    f"a: {{if: [{OPEN}, 1, 1]}}, b: [{{if: [{OPEN}, 1]}}]": {"a": 1, "b": Unknown()},
}


def value_of(text: str, head: str = HEAD):
    """As an output, before the resource `r` exists."""
    return bound(f"{PARAMETERS}resources: {{r: {{type: Thing}}}}\noutputs: {{o: {{value: {text}}}}}", head).output(
        "o", None
    )


@pytest.mark.parametrize(
    ("head", "cases"), [(HEAD, CASES), (OLDEST, OLD_CASES), (HEAD, UNKNOWN_CASES)], ids=["new", "old", "unknown"]
)
def test_results(head, cases):
    """Known arguments give Heat's results, and unknown ones as much as is certain."""
    assert {call: value_of(f"{{{call}}}", head) for call in cases} == cases


WORDS = st.sampled_from([*FUNCTIONS, *CONDITION_FUNCTIONS, "template", "params", "for_each", "keys", "port"])
VALUES = st.recursive(
    st.sampled_from([None, True, 0, 1.5, "", "r", "map", "list", "address", {"get_resource": "r"}]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=2),
    max_leaves=8,
)


@pytest.mark.slow
@settings(max_examples=60, derandomize=True, deadline=None)
@given(st.sampled_from([HEAD, OLDEST]), WORDS, VALUES)
def test_any_arguments_give_a_value_or_a_message(head, name, arguments):
    """No other exception escapes."""
    with suppress(TemplateError):
        value_of(json.dumps({name: arguments}), head)


def test_numbers_cannot_make_a_set_slow():
    """Python gives each of these pairs one hash."""
    assert len({hash(comparison_key([each])) for each in (-1, -2, 1.0, 2.0**61)}) == 4

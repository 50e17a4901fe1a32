"""The subset of YAQL."""

from __future__ import annotations

import json

import pytest

from scheduler.stacks.hot.schema import Unknown
from tests.scheduler.stacks.hot.support import bound, mistake

DATA = {
    "name": "db",
    "id": 4,
    "first": True,
    "zone": "eu-west-1",
    "ports": [{"name": "ssh", "number": 22}, {"name": "http", "number": 80}],
}


def using(expression: str, data: object = DATA) -> str:
    """A template whose resource `r` has the expression's value."""
    call = json.dumps({"yaql": {"expression": expression, "data": data}})
    return f"resources:\n  db: {{type: Thing}}\n  r: {{type: Thing, properties: {{any: {call}}}}}"


@pytest.mark.parametrize(
    ("expression", "result"),
    [
        (
            '$.data.name + "-" + str($.data.id + 1 + int($.data.first)) + "-" + $.data.zone.split("-", 1)[1]',
            "db-6-west-1",
        ),
        ("int(max(6 + $.data.id, 20))", 20),
        ("(($.data.id - 1) / 2) + (($.data.id - 1) mod 2)", 2),
        ("[7 / 2, -7 / 2, 7.0 / 2, -7 mod 3, 2 + 3 * 4, 10 - 3 - 2, - 2 * 3]", [3, -4, 3.5, 2, 14, 5, -6]),
        (
            (
                "[not 1 = 2, not true or true, true or false and false, 0 or 5, 1 and null, 1 < 2, 'a' >= 'b', "
                "2 in [1, 2], 'a' in 'cat']"
            ),
            [True, True, True, 5, None, True, False, True, True],
        ),
        (
            (
                "[str(true), str(null), str(1.5), int('12'), int(2.9), int(null), "
                "int(not true), float('1.5'), bool(''), abs(-2)]"
            ),
            ["true", "null", "1.5", 12, 2, 0, 0, 1.5, False, 2],
        ),
        (
            "[round(2.5), round(2.567, 1), round(3), min(1, 2.5), [3, 1].min(), ['a', 'b'].max()]",
            [2.0, 2.6, 3, 1, 1, "b"],
        ),
        ("['a\\tb', \"q\\\"\", `\\d`, '\\d', '\\u00e9\\x41\\101', word]", ["a\tb", 'q"', "\\d", "\\d", "éAA", "word"]),
        (
            (
                "[' a  b '.split(), ' A '.trim().toLower(), 'ab'.toUpper(), "
                "'abcd'.substring(1, 2), 'abcd'.substring(-2), 'aa'.replace('a', 'b')]"
            ),
            [["a", "b"], "a", "AB", "bc", "cd", "bb"],
        ),
        (
            (
                "[[1, true, null].join('-'), ','.join(['a', 'b']), 'ab'.startsWith('a'), "
                "'ab'.endsWith('a'), len('abc'), $.data.ports.len()]"
            ),
            ["1-true-null", "a,b", True, False, 3, 2],
        ),
        ("$.data.ports.where($.number > 22).select($.name + ':' + str($.number))", ["http:80"]),
        (
            "[$.data.ports.name, $.data.ports.orderBy($.name).first().number, $.data.ports[-1]['name']]",
            [["ssh", "http"], 80, "http"],
        ),
        (
            (
                "[$.data.ports.any($.number = 22), $.data.ports.all($.number = 22), "
                "[].first(0), [1, 2].last(), [1, 2].contains(2)]"
            ),
            [True, False, 0, 2, True],
        ),
        (
            "[range(3), range(1, 6, 2), range(4).sum(), [].sum(0), [[1], [2]].sum(), range(5).skip(1).take(2).toList()]",
            [[0, 1, 2], [1, 3, 5], 6, 0, [1, 2], [1, 2]],
        ),
        (
            "[[1, [2, [3]]].flatten(), [1, 2, 1].distinct(), [1] + [2], coalesce(null, 0, 1)]",
            [[1, 2, 3], [1, 2], [1, 2], 0],
        ),
        (
            "[{a => 1} + {b => 2}, $.data.get('none', 3), $.data.get('none'), {a => 1}.keys(), {a => 1}.values()]",
            [{"a": 1, "b": 2}, 3, None, ["a"], [1]],
        ),
    ],
)
def test_results(expression, result):
    """They are those of the yaql package, also in their types."""
    assert repr(bound(using(expression)).drafts["r"].values.properties["any"]) == repr(result)


@pytest.mark.parametrize(
    ("expression", "words"),
    [
        ("1 +", "ends too early"),
        ("$.data.name =~ 'a'", "can't be read at character 13"),
        ("let(a => 1) -> $a", "can't be read at character 7"),
        ("1 \u2013 2", "write - instead"),
        ("regex('a')", "function regex is not supported"),
        ("str(1, 2)", "number of arguments"),
        ("$.data.name + 1", "`+` can't take a string and a number"),
        ("$.data.__class__", "no such key"),
        ("int($.data.zone)", "can't use the value"),
        ("1 / 0", "divides by zero"),
        ("999999999999 * 999999999999", "18 digits"),
        ("(" * 60 + "1" + ")" * 60, "48 levels"),
        ("1" + " + 1" * 60, "48 levels"),
        ("1" + " " * 4096, "4,096 characters"),
        ("range(999999)", "16 MiB"),
        ("range(999).select(range(999).select(range(999)))", "16 MiB"),
        ("['ab']" + ".select($ + $)" * 40, "16 MiB"),
        ("[1]" + ".select([$, $, $, $])" * 20, "16 MiB"),
    ],
    ids=lambda each: each[:30],
)
def test_mistakes_and_limits(expression, words):
    """Each has its line, and quotes no data."""
    message = mistake(using(expression))
    assert message.startswith("app.yaml:4: resources.r.properties.any")
    assert words in message
    assert DATA["zone"] not in message


def test_data_from_a_resource():
    """The result waits for it and inherits its secrecy, but the expression is checked at once."""
    data = {"get_attr": ["db", "password"]}
    scope = bound(using("$.data.toUpper()", data))
    assert isinstance(scope.drafts["r"].values.properties["any"], Unknown)
    assert (scope.resources["r"].depends_on, scope.resources["r"].secret) == ({"db"}, {"any"})
    assert "not supported" in mistake(using("$.data.upper()", data))


def test_conditions_have_it_from_pike_on():
    """Other places have it from Newton on."""
    text = "resources: {r: {type: Thing, condition: {yaql: {expression: 1 > 2}}}}"
    assert not bound(text).resources
    assert "2017-09-01 or later" in mistake(text, "heat_template_version: ocata\n")
    assert "2016-10-14 or later" in mistake(using("1"), "heat_template_version: 2016-04-08\n")

"""Which rule counts for a page, and how both dialects' words for it become one state."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.bucket_settings.cors import (
    RULES,
    S3_METHODS,
    SWIFT_ITEMS,
    Rule,
    answer_headers,
    pack_rules,
    parse_rules,
    preflight_headers,
    rules_changes,
    rules_of,
    swift_changes,
    swift_metadata,
)

ORIGINS, MAX_AGE, EXPOSED = SWIFT_ITEMS
NAMES = st.lists(st.text("abz*.:/-", min_size=1), max_size=3).map(tuple)


@pytest.mark.parametrize(
    ("pattern", "origin", "fits"),
    [
        ("https://a.example", "https://a.example", True),
        ("https://a.example", "http://a.example", False),
        ("https://a.example", "https://a.example:8443", False),
        ("https://a.example", "https://a.example.evil", False),
        ("https://*.example", "https://a.b.example", True),
        ("https://*.example", "https://.example", True),
        ("https://*.example", "https://example", False),
        ("https://ab*ba", "https://aba", False),
        ("*", "null", True),
    ],
)
def test_origins(pattern, origin, fits) -> None:
    """An origin is matched whole, and one wildcard stands for any text."""
    assert Rule((pattern,), ("GET",)).fits(origin, "GET") is fits


def test_the_first_rule_that_fits_counts() -> None:
    """Origin, method and requested headers, these in any case; the answer says only what that rule says."""
    rules = (
        Rule(("https://a",), ("GET",), ("x-amz-*", "Range"), ("ETag",), 5),
        Rule(("https://a", "https://b"), ("GET", "PUT"), ("*",), (), None),
        Rule(("*",), ("GET",)),
    )
    assert preflight_headers(rules, b"https://a", b"GET", b"X-Amz-Date, range") == [
        (b"Access-Control-Allow-Origin", b"https://a"),
        (b"Access-Control-Allow-Methods", b"GET"),
        (b"Access-Control-Allow-Credentials", b"true"),
        (b"Access-Control-Expose-Headers", b"ETag"),
        (b"Access-Control-Max-Age", b"5"),
        (b"Access-Control-Allow-Headers", b"x-amz-date, range"),
        (b"Vary", b"Origin, Access-Control-Request-Method, Access-Control-Request-Headers"),
    ]
    second = dict(preflight_headers(rules, b"https://a", b"GET", b"x-other") or [])
    assert second[b"Access-Control-Allow-Methods"] == b"GET, PUT"
    anybody = dict(preflight_headers(rules, b"https://c", b"GET", b"") or [])
    assert anybody[b"Access-Control-Allow-Origin"] == b"*"
    assert b"Access-Control-Allow-Credentials" not in anybody
    assert preflight_headers(rules, b"https://c", b"GET", b"x-other") is None
    assert preflight_headers(rules, b"https://c", b"PUT", b"") is None
    assert preflight_headers(rules, b"https://b", b"PUT", b"x," * 101) is None


def test_answers_that_a_cache_must_keep_apart_say_so() -> None:
    """Vary where there are rules, whether or not they let the page in; nothing where there are none."""
    rules = (Rule(("https://a",), ("GET",)),)
    assert answer_headers((), b"https://a", "GET", []) == []
    assert answer_headers(rules, b"https://b", "GET", []) == [(b"Vary", b"Origin")]
    assert (b"Vary", b"Origin") in answer_headers(rules, b"https://a", "GET", [])


@given(st.lists(st.builds(Rule, NAMES, NAMES, NAMES, NAMES, st.none() | st.integers(-9, 10**9), st.text()), max_size=4))
def test_rules_are_read_as_they_were_stored(rules) -> None:
    """Whatever they hold."""
    assert parse_rules(pack_rules(tuple(rules))) == tuple(rules)


@pytest.mark.parametrize("stored", ["", "{", "5", "[5]", "[[]]", '[["",5,"GET","","",""]]', '{"a":"b"}', "[null]"])
def test_damaged_rules_let_nobody_in(stored) -> None:
    """No rules, and no error."""
    assert parse_rules(stored) == ()


def test_headers_of_swift_are_one_rule() -> None:
    """Every method and request header, and all headers of an answer."""
    metadata = {ORIGINS: "https://a https://b", MAX_AGE: "soon", EXPOSED: "X-One, x-two"}
    (rule,) = rules_of(metadata)
    assert (rule.origins, rule.headers, rule.max_age_s) == (("https://a", "https://b"), ("*",), None)
    assert {*S3_METHODS, "COPY"} == set(rule.methods)
    sent = dict(answer_headers((rule,), b"https://b", "GET", [(b"X-Object-Meta-Colour", b"red")]))
    exposed = sent[b"Access-Control-Expose-Headers"].split(b", ")
    assert {b"etag", b"x-one", b"x-two", b"x-object-meta-colour"} <= set(exposed)
    assert rules_of({MAX_AGE: "5"}) == ()


def test_swift_shows_rules_as_far_as_its_headers_go() -> None:
    """All origins once, up to 256 bytes, and the first maximum age."""
    rules = (Rule(("https://a",), ("GET",)), Rule(("https://a", "https://b"), ("PUT",), (), ("ETag",), 7))
    metadata = {"meta:colour": "red"} | rules_changes(rules)
    shown = swift_metadata(metadata)
    assert (shown[ORIGINS], shown[MAX_AGE], shown[EXPOSED]) == ("https://a https://b", "7", "ETag")
    many = rules_changes((Rule(tuple(f"https://{number}.example" for number in range(99)), ("GET",)),))
    assert 200 < len(swift_metadata(many)[ORIGINS]) <= 256
    assert swift_metadata({"meta:colour": "red"}) == {"meta:colour": "red"}


def test_a_swift_client_that_sends_back_what_it_was_shown_changes_nothing() -> None:
    """Any other value makes what was shown, with that change, the container's rule."""
    stored = {
        name: value for name, value in rules_changes((Rule(("https://a",), ("GET",), (), (), 7),)).items() if value
    }
    assert swift_changes(stored, {ORIGINS: "https://a", MAX_AGE: "7", "meta:x": "y"}) == {"meta:x": "y"}
    assert swift_changes(stored, {MAX_AGE: "8"}) == {ORIGINS: "https://a", MAX_AGE: "8", RULES: ""}
    assert swift_changes({}, {"meta:x": "y"}) == {"meta:x": "y"}

"""When objects end by lifecycle rules: examples from the documentation, and a model that walks through the days."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.s3.settings import LIFECYCLE_BYTES_MAX
from proxy.store.bucket_settings.lifecycle import (
    DAY_US,
    Candidate,
    Rule,
    behind,
    ending,
    next_prefix,
    pack,
    prefixes_of,
    unpack,
    upload_ending,
)
from proxy.store.bucket_settings.settings import parse
from proxy.store.model import ContainerInfo

TEXT = st.text(st.sampled_from("ab/é"), max_size=3)
TAG = st.tuples(st.sampled_from("xy"), st.sampled_from("12"))
SIZE = st.integers(0, 5)
RULES = st.lists(
    st.builds(
        Rule,
        id=st.sampled_from("pqrs"),
        enabled=st.booleans(),
        prefix=TEXT,
        tags=st.lists(TAG, max_size=2, unique_by=lambda tag: tag[0]).map(tuple),
        above_bytes=st.none() | SIZE,
        below_bytes=st.none() | SIZE,
        days=st.integers(0, 3),
        abort_days=st.integers(0, 2),
    )
    | st.builds(Rule, id=st.just("dated"), prefix=TEXT, date_s=st.integers(0, 6).map(lambda day: day * 86_400)),
    max_size=4,
).map(tuple)


def at(text: str) -> int:
    """Microseconds since 1970."""
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1_000_000)


@pytest.mark.parametrize(
    ("modified", "days", "ends"),
    [
        ("2014-01-15 10:30", 3, "2014-01-19"),
        ("2014-01-15 00:00", 1, "2014-01-17"),
        ("2014-01-15 23:59", 1, "2014-01-17"),
        ("2024-02-28 12:00", 1, "2024-03-01"),
    ],
)
def test_an_age_ends_at_the_next_midnight(modified: str, days: int, ends: str) -> None:
    """The days are counted in full, and then up to midnight UTC."""
    found = ending([Rule("r", days=days)], Candidate(b"key", 1, at(modified)))
    assert found is not None
    assert found.at_us == at(ends)


@pytest.mark.medium
@given(RULES, TEXT, SIZE, st.frozensets(TAG, max_size=2), st.integers(0, 3 * DAY_US))
def test_the_same_as_a_naive_model(
    rules: tuple[Rule, ...], name: str, size_bytes: int, tags: frozenset[tuple[str, str]], modified_us: int
) -> None:
    """Go from midnight to midnight: an object ends at the first at which any rule says so, a rule at a time."""
    born = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=modified_us)

    def ends(rule: Rule, midnight: datetime) -> bool:
        if not rule.enabled or not name.startswith(rule.prefix):
            return False
        if rule.above_bytes is not None and not size_bytes > rule.above_bytes:
            return False
        if rule.below_bytes is not None and not size_bytes < rule.below_bytes:
            return False
        if any(tag not in tags for tag in rule.tags):
            return False
        if rule.date_s is not None:
            return midnight >= datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=rule.date_s)
        return rule.days > 0 and midnight - born > timedelta(days=rule.days)

    midnights = [datetime(1970, 1, 1, tzinfo=UTC) + timedelta(days=day) for day in range(10)]
    expected = next((midnight for midnight in midnights if any(ends(rule, midnight) for rule in rules)), None)
    found = ending(rules, Candidate(name.encode(), size_bytes, modified_us, tags))
    assert (found and datetime.fromtimestamp(found.at_us / 1e6, UTC)) == expected
    assert found is None or ends(found.rule, datetime.fromtimestamp(found.at_us / 1e6, UTC))
    unseen = ending(rules, Candidate(name.encode(), size_bytes, modified_us))
    assert found is None or (unseen is not None and unseen.at_us <= found.at_us)


@pytest.mark.slow
@given(RULES, st.sets(TEXT.filter(bool)).map(lambda names: sorted(name.encode() for name in names)), st.integers(1, 3))
def test_a_walk_by_prefixes_misses_nothing(rules: tuple[Rule, ...], names: list[bytes], page: int) -> None:
    """Page after page it meets each name that a rule is about once, in order, and no other."""
    prefixes, marker, met = prefixes_of(rules), b"", []
    for _ in range(len(prefixes) + len(names)):
        prefix = next_prefix(prefixes, marker)
        if prefix is None:
            break
        rest = [name for name in names if name.startswith(prefix) and name > marker]
        met += rest[:page]
        marker = rest[page - 1] if len(rest) > page else behind(prefix)
    assert next_prefix(prefixes, marker) is None
    about = [rule.prefix.encode() for rule in rules if rule.ends_objects]
    assert met == [name for name in names if any(name.startswith(prefix) for prefix in about)]


def test_uploads_end_by_their_beginning() -> None:
    """The earliest of the rules with such an action, whose prefix the key has."""
    rules = [
        Rule("slow", abort_days=7),
        Rule("quick", prefix="a", abort_days=1),
        Rule("off", enabled=False, abort_days=1),
    ]
    for key, rule_id, midnight in ((b"a", "quick", 2), (b"b", "slow", 8)):
        found = upload_ending(rules, key, 5)
        assert found is not None
        assert (found.rule.id, found.at_us) == (rule_id, midnight * DAY_US)
    assert upload_ending([Rule("r", days=1)], b"a", 5) is None


@pytest.mark.medium
@given(RULES)
def test_rules_come_back_as_they_were_stored(rules: tuple[Rule, ...]) -> None:
    """From a container's metadata, among its settings."""
    stored = pack(rules)
    assert unpack(stored) == rules
    assert parse("AUTH_a", b"c", ContainerInfo(1, 0, 0, {"sys:lifecycle": stored})).lifecycle == rules


@pytest.mark.parametrize(
    "stored", ["", "x", "é", pack((Rule("r", days=1),))[:-5], pack((Rule("r", days=1),)) + "00000"]
)
def test_damaged_rules_end_nothing(stored: str) -> None:
    """What does not unpack is no rule."""
    assert unpack(stored) == ()


def test_a_thousand_rules_fit_a_container() -> None:
    """With a name and a prefix of their own each."""
    packed = pack(tuple(Rule(f"rule {n}", prefix=f"team-{n * 7919 % 1000}/logs/", days=n + 1) for n in range(1000)))
    assert len(packed) < LIFECYCLE_BYTES_MAX

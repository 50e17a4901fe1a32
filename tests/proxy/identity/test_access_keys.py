"""Access keys as values, and as users' records have them."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.identity.access_keys import AccessKey, KeyLimits
from proxy.identity.users import (
    User,
    UserRecord,
    decode_record,
    encode_record,
    with_description,
    with_keys,
    without_key,
)

USER = User("science", "ada", created_us=1, stamp=b"12345678")
LIMITS = st.builds(
    KeyLimits,
    st.booleans(),
    st.lists(st.sampled_from([b"photos", b"backups", "früh".encode()]), unique=True).map(tuple),
    st.lists(st.sampled_from([b"a/", b"b", "ü".encode()]), unique=True).map(tuple),
)
KEYS = st.lists(
    st.builds(
        AccessKey,
        st.from_regex(r"\AAKIA[0-9]{1,2}\Z"),
        st.text("abc ü", max_size=9),
        st.integers(0, 2**60),
        st.booleans(),
        st.just(0) | st.integers(1, 2**60),
        st.none() | LIMITS.filter(lambda limits: limits != KeyLimits()),
    ),
    unique_by=lambda key: key.access_key,
    max_size=5,
)


def record_of(keys: list[AccessKey]) -> UserRecord:
    """A user with these keys."""
    record = with_keys(UserRecord(USER, (), b"salt", b"hash"), tuple((key.access_key, b"sealed") for key in keys))
    for key in keys:
        record = with_description(record, key)
    return record


@pytest.mark.slow
@given(KEYS)
def test_all_that_is_known_of_a_key_is_stored(keys: list[AccessKey]) -> None:
    """Each comes back as it was, with its secret."""
    back = decode_record("science:ada", encode_record(record_of(keys)))
    assert {back.access_key(name) for name in back.user.access_keys} == set(keys)
    assert dict(back.secret_keys) == {key.access_key: b"sealed" for key in keys}


@pytest.mark.slow
@given(KEYS)
def test_the_previous_version_finds_only_keys_that_may_do_everything(keys: list[AccessKey]) -> None:
    """It looks into `keys`, and believes that each one there works and is not restricted."""
    stored = json.loads(encode_record(record_of(keys)))
    found = {key["access_key"] for key in stored["keys"]}
    assert found == {key.access_key for key in keys if key.limits is None and not key.disabled and key.expires_us == 0}


def test_records_of_earlier_versions_have_keys_without_restrictions() -> None:
    """They know an access key and its secret, and nothing else."""
    stored = json.loads(encode_record(record_of([])))
    del stored["limited_keys"]
    stored["keys"] = [{"access_key": "AKIA1", "secret": b"sealed".hex()}]
    record = decode_record("science:ada", json.dumps(stored).encode())
    assert record.access_key("AKIA1") == AccessKey("AKIA1")
    assert record.access_key("AKIA1").plain
    assert record.secret_keys == (("AKIA1", b"sealed"),)


def test_a_restriction_of_a_later_version_makes_the_key_unknown() -> None:
    """What can't be enforced is not overlooked; the user's other keys work on."""
    limited = AccessKey("AKIA1", limits=KeyLimits(read_only=True))
    stored = json.loads(encode_record(record_of([limited, AccessKey("AKIA2")])))
    stored["limited_keys"][0]["networks"] = ["10.0.0.0/8"]
    assert decode_record("science:ada", json.dumps(stored).encode()).user.access_keys == ("AKIA2",)


def test_what_is_said_of_a_key_goes_with_it() -> None:
    """Another key of that name is not restricted by what was."""
    record = record_of([AccessKey("AKIA1", limits=KeyLimits(read_only=True))])
    without = with_keys(record, without_key(record, "AKIA1"))
    assert without.described == ()
    assert with_keys(without, record.secret_keys).access_key("AKIA1").plain


@pytest.mark.parametrize(
    "limits",
    [{"buckets": (b"a/b",)}, {"buckets": (b"",)}, {"buckets": (b"b",) * 101}, {"prefixes": (b"",)}],
)
def test_restrictions_that_cannot_be(limits) -> None:
    """An empty prefix would allow everything, a path is no bucket."""
    with pytest.raises(ValueError, match=r"bucket|prefix"):
        KeyLimits(**limits)


def test_notes_are_short_lines() -> None:
    """They are shown in a table."""
    for note in ("x" * 257, "a\nb"):
        with pytest.raises(ValueError, match="note"):
            AccessKey("AKIA1", note)

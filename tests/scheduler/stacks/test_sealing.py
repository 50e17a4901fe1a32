"""Sealed columns and their shared texts."""

from __future__ import annotations

import hashlib
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.stacks.hot.sizes import LONG_CHARS, json_digest
from scheduler.stacks.sealing import Opener, Sealer, with_changes
from tests.scheduler.lifecycle.world import memory_engine

SECRETS = PoolSecrets(bytes(32))
_SHORT = st.text("\0" + "01é\ud800", max_size=3)
_TEXTS = _SHORT | _SHORT.map(lambda each: each + "x" * LONG_CHARS)
_VALUES = st.recursive(st.none() | st.integers() | _TEXTS, lambda each: st.lists(each) | st.dictionaries(_TEXTS, each))


@pytest.fixture(scope="module")
def connection():
    engine = memory_engine()
    with engine.begin() as begun:
        yield begun
    engine.dispose()


def stored(connection, value: object) -> bytes:
    sealer = Sealer(SECRETS, "root")
    sealed = sealer.seal("place", value, shares_texts=True)
    sealer.store_texts(connection, sealed.texts)
    return sealed.column


@settings(max_examples=100, deadline=None)
@given(_VALUES, _SHORT)
def test_a_value_opens_as_it_was_sealed(connection, value, change) -> None:
    """Also with strings that look like markers, and after a change of one key."""
    column = with_changes(SECRETS, "place", stored(connection, {"value": value}), {"change": change})
    assert Opener(connection, SECRETS, [column]).open("place", column) == {"value": value, "change": change}


def test_a_column_opens_only_with_its_own_texts(connection) -> None:
    """Their list is in the clear, but it is authenticated."""
    first, second = (stored(connection, [letter * LONG_CHARS]) for letter in "ab")
    mixed = first[:36] + second[36:]
    with pytest.raises(SecretUnreadable, match="damaged"):
        Opener(connection, SECRETS, [mixed]).open("place", mixed)


@pytest.mark.parametrize("count", [3, 30_000])
def test_a_digest_does_not_depend_on_how_its_value_is_encoded(count: int) -> None:
    """Groups have stored these digests. Another one would replace all their members."""
    value = [{"b": 0.1, "a": ("é", None, True)}, list(range(count))]
    assert json_digest(value) == hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()

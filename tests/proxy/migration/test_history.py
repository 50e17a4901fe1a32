"""Ids of imported versions."""

from __future__ import annotations

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from proxy.migration.history import SourceRow, stamped

pytestmark = pytest.mark.slow


@seed(14)
@given(st.lists(st.tuples(st.integers(1, 3), st.booleans()), min_size=2, max_size=8))
def test_ids_keep_the_order(history: list[tuple[int, bool]]) -> None:
    """Versions and markers of one second keep their order, and no id changes when a version is added or deleted."""
    rows = [
        SourceRow("key", str(index), second * 10**6, delete_marker=marker)
        for index, (second, marker) in enumerate(sorted(history, key=lambda pair: -pair[0]))
    ]
    given_ids = stamped(rows)
    assert [row.version_id for row in given_ids] == [row.version_id for row in rows]
    assert [row.new_id for row in given_ids] == sorted({row.new_id for row in given_ids}, reverse=True)
    assert stamped(rows[1:]) == given_ids[1:]
    assert stamped(rows[:-1], {row.identity: row.timestamp for row in given_ids}) == given_ids[:-1]

"""bench.scale picks messages and sends out of the meters' counts, and compares clusters."""

from __future__ import annotations

from collections import Counter

from bench.cost.meters import PYTHON_CALLS, SYSTEM_CALLS, Key
from bench.scale import MESSAGES, SENDS, cell, figures_of
from storage_node.wire.bulk_client import BulkWrite
from storage_node.wire.client import DeviceClient


def test_messages_and_sends_are_picked_out() -> None:
    """The counted functions are named by the code itself, so renaming one fails here instead of counting zero."""
    counts = Counter(
        {
            Key(PYTHON_CALLS, "proxy", f"client.py:{DeviceClient._send.__qualname__}"): 6,
            Key(PYTHON_CALLS, "proxy", f"bulk_client.py:{BulkWrite._use.__qualname__}"): 3,
            Key(PYTHON_CALLS, "proxy", "app.py:handle"): 1,
            Key(SYSTEM_CALLS, "storage", "sendto"): 2,
            Key(SYSTEM_CALLS, "storage", "recvfrom"): 5,
        }
    )
    assert figures_of(counts) == {PYTHON_CALLS: 10, MESSAGES: 9, SYSTEM_CALLS: 7, SENDS: 2}


def test_a_cell_compares_the_largest_cluster_with_the_smallest() -> None:
    """A figure that is zero has no ratio."""
    clusters = [{SENDS: 2.0}, {SENDS: 2.5}, {SENDS: 3.0}]
    assert cell(SENDS, clusters) == "2.00 / 2.50 / 3.00 (1.50x)"
    assert cell(MESSAGES, clusters) == "0.00 / 0.00 / 0.00"

"""What the digests say about bodies of two fragments, whose shares could cancel out on one device."""

from __future__ import annotations

import pytest

from proxy.store.policies.body import new_body_id
from proxy.store.policies.group_digests import syndrome
from ring.layouts import Layout
from storage_node.fragments import fragment_digest

HOME, SPARE = (0, 1), 2
AT_HOME, SWAPPED, ON_THE_SPARE = [(0, 0), (1, 1)], [(0, 1), (1, 0)], [(SPARE, 0), (SPARE, 1)]


def syndrome_of(*bodies: list[tuple[int, int]]) -> tuple[int, ...]:
    """Each body is given as the device and the index of its copies."""
    digests = dict.fromkeys((*HOME, SPARE), 0)
    for mark, copies in enumerate(bodies):
        body_id = new_body_id(Layout(1, 1), bytes(2) + bytes([mark]) * 13)
        for device, index in copies:
            digests[device] ^= fragment_digest(body_id + bytes([index]))
    return syndrome(digests, HOME, 2)


def test_two_replicas_are_in_order_on_either_home_device() -> None:
    assert not syndrome_of(AT_HOME, SWAPPED, AT_HOME)


@pytest.mark.parametrize(
    "copies", [ON_THE_SPARE, AT_HOME + ON_THE_SPARE, [(0, 0), (0, 1)]], ids=["freed at home", "surplus", "one home"]
)
def test_both_replicas_on_one_device_are_noticed(copies: list[tuple[int, int]]) -> None:
    """The two sides of a split network can each rebuild the replica that they miss onto the same spare."""
    assert syndrome_of(copies)
    assert syndrome_of(copies, AT_HOME, SWAPPED) == syndrome_of(copies)

"""Ranges and runs, against sets of single bytes."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from scheduler.libvirt.ring_disks.spans import Spans, bit_runs, data_runs

RANGES = st.tuples(st.integers(0, 30), st.integers(0, 30))


def covered(spans):
    return [at for start, end in spans for at in range(start, end)]


@given(st.lists(RANGES), RANGES)
def test_spans_are_a_set_of_bytes(added, asked):
    """Touching ranges are joined, and gaps are exactly the rest."""
    spans, model = Spans(), set(covered(added))
    for each in added:
        spans.add(*each)
    assert covered(spans) == sorted(model)
    assert all(start < end and end not in model for start, end in spans)
    assert covered(spans.gaps(*asked)) == [at for at in range(*asked) if at not in model]
    assert all(start < end for start, end in spans.gaps(*asked))


@given(st.integers(0, 1 << 70))
def test_bit_runs_cover_the_set_bits(bits):
    """Each bit once, ascending."""
    assert covered(bit_runs(bits)) == [at for at in range(71) if bits >> at & 1]


@given(st.lists(st.sampled_from([0, 0, 0, 7]), min_size=30, max_size=30).map(bytes), RANGES)
def test_data_runs_never_call_data_zeros(data, asked):
    """They cover the range, and alternate."""
    runs = data_runs(data, *asked, 4)
    assert covered(run[:2] for run in runs) == list(range(*asked))
    assert all(any(data[start:end]) == has_data for start, end, has_data in runs)
    assert all(one[2] != two[2] for one, two in pairwise(runs))

"""The code and the stripes: any K units give the others, and the bytes are those of PyECLib."""

from __future__ import annotations

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyeclib.ec_iface import ECDriver

from proxy.store.policies.body import UNIT_BYTES, Body, new_body_id, unpack_body
from proxy.store.policies.coding import derive
from proxy.store.policies.stripes import Striper
from ring.layouts import Layout
from tests.support.bodies import some_bytes

HEADER_BYTES = 80
"""Of a fragment of PyECLib's."""


@pytest.mark.parametrize(("k", "m"), [(2, 1), (4, 2), (5, 3), (12, 4)])
@pytest.mark.parametrize("unit_bytes", [1, 31, 65, 4099])
def test_parity_is_that_of_pyeclib(k, m, unit_bytes):
    """The format does not depend on how the library is called."""
    data = some_bytes(k * unit_bytes)
    (stripe,) = Striper(Layout(k, m)).feed([data], last=True)
    theirs = ECDriver(k=k, m=m, ec_type="isa_l_rs_cauchy").encode(data)
    assert [bytes(unit) for unit in stripe] == [fragment[HEADER_BYTES:] for fragment in theirs]


@pytest.mark.parametrize(("k", "m"), [(1, 2), (2, 2), (4, 2), (6, 3)])
def test_any_k_units_give_all_others(k, m):
    """Whichever M units are lost, data or parity, they come back."""
    layout = Layout(k, m)
    (stripe,) = Striper(layout).feed([some_bytes(k * 100)], last=True)
    for kept in combinations(range(k + m), k):
        lost = [index for index in range(k + m) if index not in kept]
        derived = derive(layout, {index: stripe[index] for index in kept}, lost)
        assert list(map(bytes, derived)) == [bytes(stripe[index]) for index in lost]


@given(st.integers(1, 5), st.lists(st.integers(0, 3 * UNIT_BYTES), min_size=1, max_size=5), st.data())
def test_a_body_says_where_each_byte_is(k, lengths, choices):
    """However the bytes arrive, fragments have the stated length and each byte lies where `locate` says."""
    layout, data = Layout(k, 1), some_bytes(sum(lengths) + 1)
    striper, stripes, at = Striper(layout), [], 0
    for length in lengths:
        stripes += striper.feed([data[at : at + length]], last=False)
        at += length
    stripes += striper.feed([data[at:]], last=True)
    fragments = [b"".join(stripe[index] for stripe in stripes) for index in range(k + 1)]
    body = Body(new_body_id(layout, some_bytes(15)), len(data))
    assert (body.layout, unpack_body(body.pack())) == (layout, body)
    assert {len(fragment) for fragment in fragments} == {body.fragment_bytes}
    for position in (0, len(data) - 1, choices.draw(st.integers(0, len(data) - 1))):
        index, start, _, offset = body.locate(position)
        assert fragments[index][start + offset] == data[position]

"""The devices of all placement groups of one width, computed at once in arrays, and balanced.

Problem: rendezvous hashing gives a device its share only on average. With 8+2 on 100 devices each is in 102 of 1,024 groups,
give or take 10, and the store is full when the fullest device is. Hashing also ignores that a small zone or node must take
its part of every body, and gives it further fragments that others have room for.

Idea: hash first, then correct only the excess, as in consistent hashing with bounded loads. Each device has a *limit*, a
little above its fair share. A device above its limit gives up the groups in which it arrived latest. Each goes to the
group's next choice that has room and keeps the fragments as far apart. A new device would take these same groups first, so
a ring change disturbs few corrections.

Rejected: see docs/decisions/placement-groups-have-bounded-loads.md.

Invariants:
- Pure. All nodes must agree on the result, so any change of it needs a new setting in the ring.
- No group is spread worse over regions, zones, nodes or machines than by hashing alone.
- A correction replaces one device in its position. It takes from a device above its limit, and gives to one below.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray
from xxhash import xxh3_64_intdigest

from ring.topology import Device

Numbers: TypeAlias = NDArray[np.intp]

SLACK: Final = 1.06
"""A device's limit, as a multiple of its fair share. With less, ring changes move more. With more, less space is usable."""
REGION, ZONE, NODE, DEVICE = range(4)
"""Positions in `Device.tiers`."""
_BISECTIONS: Final = 48
_SHARE_DECIMALS: Final = 3
"""Shares are rounded, so that the error of the bisection never moves a whole share to the next limit."""


@lru_cache(maxsize=128)
def group_table(
    devices: tuple[Device, ...], weights: tuple[float, ...], groups: range, width: int, seed: int, *, balanced: bool
) -> Numbers:
    """Return a read-only table with the positions in `devices` of each group's devices. There must be enough."""
    arrivals = _arrivals(devices, weights, groups, seed)
    table = _hashed(devices, arrivals, width)
    if balanced and len(devices) > width:
        shares = fair_shares(devices, weights, table)
        _shed_excess(devices, arrivals, table, np.maximum(np.floor(shares * SLACK), np.ceil(shares)))
    table.flags.writeable = False
    return table


def fair_shares(devices: Sequence[Device], weights: Sequence[float], table: Numbers) -> NDArray[np.float64]:
    """How many groups each device would be in, if all were as equally full as the table's spread allows.

    A failure domain takes its weight's share of its parent's fragments. But of each group it takes no fewer than it has of
    any in the table, and no more. From the cluster down to the nodes, bisection finds the fill that gives each its share.
    """
    tiers = [np.zeros(len(devices), dtype=np.intp), *(domains_of(devices, level) for level in range(DEVICE + 1))]
    bounds = [_bounds(domains, table) for domains in tiers]
    parents = [above[np.unique(below, return_index=True)[1]] for above, below in itertools.pairwise(tiers)]
    sizes = np.array(weights)

    def held_by_children(fills: NDArray[np.float64], depth: int) -> NDArray[np.float64]:
        held: NDArray[np.float64] = (fills[tiers[depth]] * sizes).clip(*bounds[-1])
        for above in range(len(parents) - 1, depth, -1):
            held = np.bincount(parents[above], held).clip(*bounds[above])
        return held

    shares = np.array([float(table.size)])
    for depth, parent in enumerate(parents):
        low, high = np.zeros_like(shares), np.full_like(shares, len(table) / min(weights))
        for _ in range(_BISECTIONS):
            middle = (low + high) / 2
            enough = np.bincount(parent, held_by_children(middle, depth)) >= shares
            low, high = np.where(enough, low, middle), np.where(enough, middle, high)
        shares = held_by_children(high, depth)
    return shares.round(_SHARE_DECIMALS)


def domains_of(devices: Sequence[Device], level: int) -> Numbers:
    """The number of each device's failure domain."""
    numbers: dict[object, int] = {}
    return np.array([numbers.setdefault(device.tiers[level], len(numbers)) for device in devices], dtype=np.intp)


def machines_of(devices: Sequence[Device]) -> Numbers:
    """The number of each device's machine. One may stand in several zones, as under `ringstead up`, and fails as one."""
    return np.unique([device.node for device in devices], return_inverse=True)[1]


def _arrivals(devices: Sequence[Device], weights: Sequence[float], groups: range, seed: int) -> NDArray[np.float64]:
    """Return, by group and device, the key by which `Groups.extend` sorts its candidates."""
    ids = np.array([device.id for device in devices], dtype=np.uint64)
    keys = np.array(groups, dtype=np.uint64)[:, None] << np.uint64(32) | ids
    texts = itertools.chain.from_iterable(row.tolist() for row in keys.astype(">u8").view("V8"))
    words = np.fromiter(map(xxh3_64_intdigest, texts, itertools.repeat(seed)), np.uint64, keys.size)
    draws = -np.log(((words.reshape(keys.shape) >> np.uint64(12)) + 0.5) * 2.0**-52)
    arrivals: NDArray[np.float64] = draws / np.array(weights)
    return arrivals


def _hashed(devices: Sequence[Device], arrivals: NDArray[np.float64], width: int) -> Numbers:
    """What `Groups.extend` chooses for each group."""
    # One number orders the candidates: by use of their zone, region and node, and then by arrival. Chosen ones come last.
    crowding = np.empty(arrivals.shape, dtype=np.intp)
    np.put_along_axis(crowding, arrivals.argsort(axis=1, kind="stable"), np.arange(len(devices)), axis=1)
    precedence = enumerate((NODE, REGION, ZONE, DEVICE))
    steps = [(domains_of(devices, level), len(devices) * (width + 1) ** power) for power, level in precedence]
    table = np.empty((len(arrivals), width), dtype=np.intp)
    for index in range(width):
        table[:, index] = crowding.argmin(axis=1)
        for domains, step in steps:
            np.add(crowding, step, out=crowding, where=domains == domains[table[:, index], None])
    return table


def _bounds(domains: Numbers, table: Numbers) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """What each domain would hold with the fewest, and with the most, fragments that it has of any group."""
    used = np.zeros((len(table), int(domains.max()) + 1), dtype=np.int8)
    np.add.at(used, (np.arange(len(table))[:, None], domains[table]), 1)
    return used.min(axis=0).astype(np.float64) * len(table), used.max(axis=0).astype(np.float64) * len(table)


def _shed_excess(
    devices: Sequence[Device], arrivals: NDArray[np.float64], table: Numbers, limits: NDArray[np.float64]
) -> None:
    """Change the table in place. A device stays above its limit only if no other may take any more of its groups."""
    room = limits - np.bincount(table.ravel(), minlength=len(devices))
    tiers = [*(domains_of(devices, level) for level in (REGION, ZONE, NODE)), machines_of(devices)]
    for place in np.argsort(-np.take_along_axis(arrivals, table, axis=1), axis=None, kind="stable").tolist():
        group, index = divmod(place, table.shape[1])
        giver = table[group, index]
        if room[giver] >= 0:
            continue
        fits = room > 0
        fits[table[group]] = False
        for domains in tiers:
            used = np.bincount(domains[table[group]], minlength=len(devices))
            used[domains[giver]] -= 1
            fits &= used[domains] <= used[domains[giver]]
        if len(candidates := np.flatnonzero(fits)):
            table[group, index] = taker = candidates[arrivals[group, candidates].argmin()]
            room[giver] += 1
            room[taker] -= 1

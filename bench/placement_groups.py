"""Placement groups: how much space is usable, and how much moves, with hashing alone and with balancing.

    python -m bench.placement_groups [--seeds 10]

It counts groups, and stores nothing. All figures are means over the seeds, but for the worst usable share.

usable     the fill of the cluster when its first device is full. Parity counts as used
best       the most that any placement with the same spread over zones and nodes could reach
migration  the share of fragments that balancing moves, and the least with which the fullest device gets as low
add, remove, replace
           fragments that move when one device comes, goes, or gets a successor with a new id, as a multiple of that
           device's share. In brackets with hashing alone
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from statistics import mean
from typing import Final

import numpy as np

from ring.group_table import Numbers, fair_shares
from ring.layouts import Layout, homes
from ring.topology import Device

_IDS: Final = 2048


def cluster(nodes_by_zone: Sequence[int], disks_each: int, sizes: Sequence[float] = (1.0,)) -> list[Device]:
    """Each node has disks of each of the sizes in turn."""
    places = [(z, n, d) for z, count in enumerate(nodes_by_zone) for n in range(count) for d in range(disks_each)]
    return [
        Device(number, 1, zone, f"n{zone}.{node}", 1, f"d{disk}", sizes[disk % len(sizes)])
        for number, (zone, node, disk) in enumerate(places)
    ]


CASES: Final = (
    ("4+2, 12 devices, 3 zones", Layout(4, 2), cluster([2] * 3, 2)),
    ("8+2, 100 devices, 5 zones", Layout(8, 2), cluster([4] * 5, 5)),
    ("the same, of 4, 8 and 16 TB", Layout(8, 2), cluster([4] * 5, 5, (4, 8, 16))),
    ("8+2, 100 devices, 7 zones of 12 or 16", Layout(8, 2), cluster([4, 4, 4, 4, 3, 3, 3], 4)),
    ("4+2, 100 devices, zones of 32, 32, 36", Layout(4, 2), cluster([8, 8, 9], 4)),
    ("4+2, 100 devices, zones of 32, 28, 20, 20", Layout(4, 2), cluster([8, 7, 5, 5], 4)),
    ("10+2, 1,000 devices, 10 zones", Layout(10, 2), cluster([10] * 10, 10)),
)


def table_of(devices: Sequence[Device], layout: Layout, seed: int, *, balanced: bool) -> Numbers:
    """The ids of each group's devices."""
    return np.array([device.id for device in devices])[homes(devices, layout, seed, balanced=balanced)]


def counts_of(table: Numbers) -> Numbers:
    """By id, how many groups a device is in."""
    return np.bincount(table.ravel(), minlength=_IDS)


def usable(devices: Sequence[Device], held: Sequence[float]) -> float:
    """The fill of the cluster when the first device is full."""
    fullest = max(count / device.weight for device, count in zip(devices, held, strict=True))
    return sum(held) / sum(device.weight for device in devices) / fullest


def moved(before: Numbers, after: Numbers) -> int:
    """How many places are new in their group."""
    return int((after[:, :, None] != before[:, None, :]).all(axis=2).sum())


def measure(layout: Layout, devices: Sequence[Device], seed: int) -> dict[str, float]:
    """All figures for one seed."""
    started_s = time.process_time()
    new = table_of(devices, layout, seed, balanced=True)
    found = {"cpu_s": time.process_time() - started_s}
    old, weights = table_of(devices, layout, seed, balanced=False), np.array([device.weight for device in devices])
    was, now = (counts_of(table)[: len(devices)] for table in (old, new))
    found["hashed"], found["balanced"] = usable(devices, was.tolist()), usable(devices, now.tolist())
    found["best"] = usable(devices, fair_shares(devices, weights.tolist(), old).tolist())
    found["migration"] = moved(old, new) / old.size
    found["least"] = np.maximum(0, was - np.floor(weights * (now / weights).max() + 1e-9)).sum() / old.size
    gone = Random(seed).choice(devices)
    rest, added = [device for device in devices if device is not gone], replace(gone, id=len(devices), name="new")
    for name, changed in (("add", [*devices, added]), ("remove", rest), ("replace", [*rest, added])):
        for before, balanced in ((old, False), (new, True)):
            after = table_of(changed, layout, seed, balanced=balanced)
            least = max(counts_of(after)[added.id], counts_of(before)[gone.id] * (name != "add"))
            found[f"{name} {balanced}"] = moved(before, after) / least
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description="Usable space and movement of placement groups.")
    parser.add_argument("--seeds", type=int, default=10)
    seeds = range(parser.parse_args().seeds)
    print("| case | usable, hashed | balanced (worst) | best | migration (least) | add | remove | replace | CPU |")
    print("| --- |" + " ---: |" * 8)
    for title, layout, devices in CASES:
        runs = [measure(layout, devices, seed) for seed in seeds]
        of = {name: mean(float(run[name]) for run in runs) for name in runs[0]}
        cells = [
            f"{100 * of['hashed']:.0f} %",
            f"{100 * of['balanced']:.0f} % ({100 * min(run['balanced'] for run in runs):.0f})",
            f"{100 * of['best']:.0f} %",
            f"{100 * of['migration']:.1f} % ({100 * of['least']:.1f})",
            *(f"{of[f'{name} True']:.1f} ({of[f'{name} False']:.1f})" for name in ("add", "remove", "replace")),
            f"{1000 * of['cpu_s']:.0f} ms",
        ]
        print(f"| {title} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

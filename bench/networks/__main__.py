"""Throughput of an overlay with security groups, beside a hand-made bridge and VXLAN; and the time of a rule change.

    python -m bench.networks [--ports 1000] [--unrelated 200] [--rounds 9] [--seconds 2] [--folder DIR]

Needs root, iperf3 and the packages of `ringstead up --hypervisor libvirt`. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.endings import unwind_on_signals
from bench.measure import say
from bench.networks import rule_change, throughput
from bench.networks.cloud import GROUP, Cloud, Guest
from bench.systems.base import SystemFailed, await_lines
from bench.systems.ringstead import Ringstead

THROUGHPUT_SHARE_MIN: Final = 0.9
CHANGE_S_MAX: Final = 2.0
GROWTH_MAX: Final = 1.5
"""The growth of a change's median time with the unrelated networks. Less is within the noise."""
RUNNING_UNRELATED_MAX: Final = 42
"""Those with a namespace on the receiver's host. Each seven need a QEMU process."""


def _spread(values: Sequence[float], unit: str, digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} {unit} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def compare_throughput(cloud: Cloud, ours: Sequence[Guest], rounds: int, seconds: int) -> bool:
    """Print each case; whether the first meets its target. The two take turns at going first."""
    ways, shares = {"ours": ours, "hand-made": throughput.hand_made(cloud)}, []
    for case, (packet_bytes, link_gbps) in throughput.CASES.items():
        say(f"{case}: {rounds} rounds, after one that is not counted")
        rates: dict[str, list[float]] = {name: [] for name in ways}
        for number in range(rounds + 1):
            for name in sorted(ways, reverse=bool(number % 2)):
                rates[name].append(throughput.gigabits_per_s(ways[name], packet_bytes, link_gbps, seconds))
        ratios = [100 * own / other for own, other in zip(rates["ours"][1:], rates["hand-made"][1:], strict=True)]
        each = "; ".join(f"{name} {_spread(found[1:], 'Gbit/s', 2)}" for name, found in rates.items())
        print(f"{case}: {_spread(ratios, '%', 0)}; {each}")
        shares.append(statistics.median(ratios) / 100)
    return shares[0] >= THROUGHPUT_SHARE_MIN


def time_changes(cloud: Cloud, guests: Sequence[Guest], rounds: int) -> list[float]:
    """Print and return the seconds that each took."""
    allowing, revoking = zip(*(rule_change.allow_and_revoke_s(cloud, guests) for _ in range(rounds)), strict=True)
    allow, revoke = (_spread([1000 * each for each in times], "ms", 0) for times in (allowing, revoking))
    print(f"rule change beside {cloud.unrelated_count} unrelated networks: allow {allow}; revoke {revoke}")
    return [*allowing, *revoking]


def measure(cloud: Cloud, arguments: argparse.Namespace) -> bool:
    """Whether all targets are met."""
    say(f"making a network with {arguments.ports} ports")
    cloud.add_network(GROUP, arguments.ports - 2)
    guests = [cloud.add_guest(1), cloud.add_guest(2)]
    is_fast = compare_throughput(cloud, guests, arguments.rounds, arguments.seconds)
    alone = time_changes(cloud, guests, arguments.rounds)
    say(f"making {arguments.unrelated} unrelated networks")
    cloud.add_unrelated(arguments.unrelated, RUNNING_UNRELATED_MAX, host_number=2)
    crowded = time_changes(cloud, guests, arguments.rounds)
    cloud.delete_servers()
    growth = statistics.median(crowded) / statistics.median(alone)
    print(f"with the unrelated networks, a change takes {growth:.2f} times as long")
    return is_fast and max(*alone, *crowded) <= CHANGE_S_MAX and growth <= GROWTH_MAX


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.networks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ports", type=int, default=1000, choices=range(2, 60001), metavar="N")
    parser.add_argument("--unrelated", type=int, default=200, choices=range(10001), metavar="N")
    parser.add_argument("--rounds", type=int, default=9, choices=range(1, 1001), metavar="N")
    parser.add_argument("--seconds", type=int, default=2, choices=range(1, 601), metavar="N")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the hosts need root")
    if not shutil.which("iperf3"):
        parser.error("iperf3 is missing: apt-get install iperf3")
    unwind_on_signals()
    with (
        tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder,
        Ringstead(Path(folder), "--hypervisor", "libvirt", "--xen", "--api") as system,
        ExitStack() as stack,
    ):
        await_lines(system.folder / "up.log", "Ringstead is up", 1)
        is_met = measure(Cloud(system, stack), arguments)
    targets = f"{THROUGHPUT_SHARE_MIN:.0%} for TCP, {CHANGE_S_MAX:.0f} s, {GROWTH_MAX} times as long"
    print(f"targets {'met' if is_met else 'MISSED'}: {targets}")
    return 0 if is_met else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SystemFailed as error:
        sys.exit(str(error))

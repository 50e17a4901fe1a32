"""What one more volume on the ring costs among few and among many, with real agents and disk services.

    python -m bench.volumes [--few 5] [--many 500] [--rounds 6] [--idle-seconds 20] [--port PORT] [--checkout DIR]

Needs root and the packages of `ringstead up --hypervisor libvirt`. Exits with 1 if the target is missed.

The cost is the CPU time of the controller, the three agents and the three disk services, from the request until the volume's
writer has closed and all hosts have heard of that. It includes what these processes do in that time anyway, which is also
measured alone. The volumes are empty and have 1 MiB, so that the machine's disk is no limit.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.endings import unwind_on_signals
from bench.measure import say
from bench.systems.base import READY_TIMEOUT_S, SystemFailed, await_lines, wait_s
from bench.systems.ringstead import Ringstead, checkout_path
from ringstead.commands.cloud.client import Controller
from ringstead.errors import RingsteadError
from scheduler.libvirt.ring_disks.upkeep import LINGER_S

RATIO_MAX: Final = 2.0
SETTLE_S: Final = LINGER_S + 2.0
BATCH: Final = 25
"""How many volumes are created at once to fill the ring."""
PARTS: Final = {"controller": "controller", "compute": "agents", "ring-disks": "disk services"}
"""By the kind of service."""


class Bench:
    """A running cluster with three hosts."""

    def __init__(self, system: Ringstead) -> None:
        self._system = system
        self._controller = Controller(system.data, None)
        self._name_count = self._volume_count = 0

    def create(self, count: int = 1) -> None:
        """Create volumes side by side, and wait for them."""
        wanted = {"project": "demo", "size_bytes": 1 << 20, "storage": "ring"}
        numbers = range(self._name_count, self._name_count + count)
        self._name_count += count
        for task in [self._controller.ask("volume.create", name=f"v{n}", **wanted)["task"] for n in numbers]:
            self._controller.follow(task, quiet=True)
        self._volume_count += count

    def await_ring(self) -> None:
        """Create the first volume, as soon as the controller has configured the ring."""
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        while not self._volume_count:
            try:
                self.create()
            except RingsteadError as error:
                if time.monotonic() > deadline_s:
                    raise SystemFailed(f"the ring takes no volume: {error}") from error
                wait_s(1.0)

    def fill(self, count: int) -> None:
        """Create volumes until there are so many, and let the hosts come to rest."""
        say(f"filling the ring to {count} volumes")
        while self._volume_count < count:
            self.create(min(BATCH, count - self._volume_count))
        wait_s(2 * SETTLE_S)

    def cpu_s(self, work: Callable[[], object]) -> dict[str, float]:
        """Return what each part takes during this work."""
        services = {pid: PARTS[kind] for pid, kind in self._system.services().items() if kind in PARTS}
        before_s = {pid: _cpu_s(pid) for pid in services}
        work()
        taken_s = dict.fromkeys(PARTS.values(), 0.0)
        for pid, part in services.items():
            taken_s[part] += _cpu_s(pid) - before_s[pid]
        return taken_s

    def create_in_turn(self, count: int) -> None:
        """Create volumes one by one, each with all work that follows it."""
        for _ in range(count):
            self.create()
            wait_s(SETTLE_S)


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process, with all threads that it has had."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def measure(bench: Bench, count: int, rounds: int, idle_s: float) -> float:
    """Print the cost of one more volume among so many, and return it. It is the mean, as periodic work comes in bursts."""
    bench.fill(count)
    idle = bench.cpu_s(lambda: wait_s(idle_s))
    busy = bench.cpu_s(lambda: bench.create_in_turn(rounds))
    cost_s = sum(busy.values()) / rounds
    costs = ", ".join(f"{part} {taken_s / rounds:.2f}" for part, taken_s in busy.items())
    shares = ", ".join(f"{part} {taken_s / idle_s:.1%}" for part, taken_s in idle.items())
    print(f"one more volume among {count}: {cost_s:.2f} s of CPU ({costs})")
    print(f"without requests among {count}: {sum(idle.values()) / idle_s:.1%} of a core ({shares})", flush=True)
    return cost_s


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.volumes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--few", type=int, default=5, choices=range(1, 10_001), metavar="N")
    parser.add_argument("--many", type=int, default=500, choices=range(1, 10_001), metavar="N")
    parser.add_argument("--rounds", type=int, default=6, choices=range(1, 101), metavar="N")
    parser.add_argument("--idle-seconds", type=int, default=20, choices=range(1, 3601), metavar="N")
    parser.add_argument("--port", type=int, help="the cluster's first port; by default a free one")
    parser.add_argument("--checkout", type=checkout_path, help="measure the code of another checkout")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the hosts need root")
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder:
        options = "--hypervisor", "libvirt", "--xen", "--devices-per-zone", "1", "--workers", "1"
        system = Ringstead(Path(folder), *options)
        system.port = arguments.port or system.port
        system.checkout = arguments.checkout or system.checkout
        with system:
            await_lines(system.folder / "up.log", "Ringstead is up", 1)
            bench = Bench(system)
            bench.await_ring()
            counts = arguments.few, arguments.many
            few_s, many_s = (measure(bench, count, arguments.rounds, arguments.idle_seconds) for count in counts)
    is_met = many_s <= RATIO_MAX * few_s
    print(f"target {'met' if is_met else 'MISSED'}: {many_s / few_s:.2f} times as much, of at most {RATIO_MAX:g}")
    return 0 if is_met else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SystemFailed as error:
        sys.exit(str(error))

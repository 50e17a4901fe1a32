"""Backups of servers beside restic, on the same raw disk and the same store.

    python -m bench.backups
    python -m bench.backups --cases rates scattered --mib 512

`make bench-backups` installs what it needs, and runs it. It needs root. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Final

from bench.backups import small_servers
from bench.backups.cloud import Cloud, running_cloud
from bench.backups.large_server import LargeServer
from bench.backups.raw_disk import MIB
from bench.disks.upkeep import Figure
from bench.endings import unwind_on_signals
from bench.measure import say
from bench.systems.base import NotInstalled, SystemFailed
from ringstead.errors import RingsteadError
from scheduler.drivers.hypervisor import HypervisorError

CASES: Final = ("unchanged", "controller", "minute", "rates", "scattered", "start-now", "file")
"""In the order in which they run: those that measure small costs come while the store is nearly empty."""
_BUILD: Final = Path(__file__).parents[2] / "build"


def figures(cloud: Cloud, arguments: argparse.Namespace) -> Iterator[Figure]:
    """Run the chosen cases, and yield each result as soon as it is there."""
    data_bytes = arguments.mib * MIB
    small_bytes = arguments.mib // 5 * MIB
    large = cache(lambda: LargeServer(cloud, arguments.image, data_bytes))
    cases: dict[str, Callable[[], Iterator[Figure]]] = {
        "unchanged": lambda: small_servers.unchanged(cloud, small_bytes),
        "controller": lambda: small_servers.controller_share(cloud, small_bytes),
        "minute": lambda: small_servers.each_minute(cloud, small_bytes, arguments.minutes),
        "rates": lambda: large().rates(),
        "scattered": lambda: large().scattered(),
        "start-now": lambda: large().start_now(),
        "file": lambda: large().one_file(arguments.reader),
    }
    for name in (each for each in CASES if each in arguments.cases):
        began_s = time.monotonic()
        yield from cases[name]()
        say(f"the case {name} took {time.monotonic() - began_s:.0f} s")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.backups", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, metavar="NAME", help=", ".join(CASES))
    parser.add_argument("--mib", type=int, default=5120, help="the data of `rates`; the other sizes follow it")
    parser.add_argument("--minutes", type=int, default=2, help="under the schedule; default: %(default)s")
    parser.add_argument("--image", type=Path, default=_BUILD / "demo.qcow2", help="the demo image")
    parser.add_argument("--reader", type=Path, default=_BUILD / "file-reader.img", help="the file reader's image")
    parser.add_argument("--folder", type=Path, help="where the data goes; it needs 12 times --mib")
    arguments = parser.parse_args()
    if not 80 <= arguments.mib <= 20_000 or not 1 <= arguments.minutes <= 60:
        parser.error("give 80 to 20000 MiB, and 1 to 60 minutes")
    if not arguments.image.is_file():
        parser.error(f"there is no file {arguments.image}; `make build/demo.qcow2` builds it")
    if "file" in arguments.cases and not arguments.reader.is_file():
        parser.error(f"there is no file {arguments.reader}; `make build/file-reader.img` builds it")
    if arguments.folder and not arguments.folder.is_dir():
        parser.error(f"there is no folder {arguments.folder}")
    if os.geteuid() != 0:
        parser.error("the hosts need root")
    return arguments


def main() -> int:
    """Measure once."""
    arguments, missed_count = _arguments(), 0
    unwind_on_signals()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed command is compiled
    say("starting a cluster with three hosts")
    with (
        tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder,
        running_cloud(Path(folder).resolve()) as cloud,
    ):
        for figure in figures(cloud, arguments):
            print(figure, flush=True)
            missed_count += not figure.is_met
    if missed_count:
        print(f"targets MISSED: {missed_count}")
    return 1 if missed_count else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except NotInstalled as error:
        sys.exit(f"{error}; `make bench-backups` installs it")
    except (SystemFailed, RingsteadError, HypervisorError) as error:
        sys.exit(str(error))

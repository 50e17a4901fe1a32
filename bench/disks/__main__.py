"""Disks on the ring beside Ceph RBD with three copies and one local copy; the cost of repairs and of idle disks.

    python -m bench.disks
    python -m bench.disks --systems ring --cases flush --rounds 1 --seconds 10
    python -m bench.disks --systems ring ring-tls --beside ../last-release
    python -m bench.disks --systems ring-tls --cases write --prototype ../sealed_floor.py

`make bench-disks` installs what it needs, and runs it. `catch-up` needs root. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.disks import backups, neighbours, rates, upkeep
from bench.disks.stores import STORES, DiskStore, Ring, ring_store
from bench.disks.upkeep import Figure
from bench.endings import SIGNALS
from bench.measure import say
from bench.systems.base import NotInstalled, SystemFailed, program
from ringstead.errors import ServiceFailed
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.wire import first_error

_OWN_HOSTS: Final = upkeep.CASES | neighbours.CASES | backups.CASES
CASES: Final = (*rates.CASES, *_OWN_HOSTS)
BESIDE_TARGET: Final = 0.85
"""The least share of another version's rate."""
PROTOTYPE: Final = "prototype"


def ratios(case: rates.Case, found: Mapping[str, rates.Result]) -> list[Figure]:
    """Our median over Ceph's and over another version's, for each pair that was measured."""
    pairs = (
        ("ring", "ceph", case.target),
        ("ring-tls", "ceph-secure", case.encrypted_target),
        ("ring", "other", BESIDE_TARGET),
        ("ring-tls", "other-tls", BESIDE_TARGET),
    )
    return [
        Figure(f"{case.title}, {ours}", found[ours].rate / found[theirs].rate, f"times {theirs}", at_least=target)
        for ours, theirs, target in pairs
        if ours in found and theirs in found
    ]


def cpu_ratios(case: rates.Case, found: Mapping[str, rates.Result]) -> list[Figure]:
    """Return the CPU time of `ring-tls` over the prototype's, for each kind of host, if the case has a target for it."""
    if case.cpu_target is None or not {"ring-tls", PROTOTYPE} <= found.keys():
        return []
    hosts = zip(("the writer's host", "another host"), found["ring-tls"].cpu_us, found[PROTOTYPE].cpu_us, strict=True)
    return [
        Figure(f"{case.title}, ring-tls, CPU on {host}", ours / theirs, "times the prototype", at_most=case.cpu_target)
        for host, ours, theirs in hosts
    ]


def print_tables(results: Mapping[rates.Case, Mapping[str, rates.Result]]) -> None:
    """Print the rates, and the CPU times of the systems that have them."""
    rate_cells: dict[str, dict[str, str]] = {}
    cpu_cells: dict[str, dict[str, str]] = {}
    for case, found in results.items():
        rate_cells[case.title] = {name: f"{each.rate:,.0f}" for name, each in found.items()}
        cpu_cells[case.title] = {
            name: " / ".join(f"{us:,.0f}" for us in each.cpu_us) for name, each in found.items() if each.cpu_us
        }
    _print_table("requests a second", rate_cells, 12)
    _print_table("CPU us, writer's host / other", cpu_cells, 18)


def _print_table(title: str, rows: Mapping[str, Mapping[str, str]], width: int) -> None:
    names = dict.fromkeys(name for row in rows.values() for name in row)
    if not names:
        return
    print(f"{title:30}" + "".join(name.rjust(width) for name in names))
    for row_title, row in rows.items():
        print(f"{row_title:30}" + "".join(row.get(name, "-").rjust(width) for name in names))


def compare(folder: Path, cases: Sequence[rates.Case], arguments: argparse.Namespace) -> list[Figure]:
    """Print the tables, and return the ratios."""
    stores: dict[str, DiskStore] = {}
    systems = {name: start for name, start in STORES.items() if name in arguments.systems}
    if arguments.beside and "ring" in systems:
        systems["other"] = partial(ring_store, tls=False, checkout=arguments.beside)
    if arguments.beside and "ring-tls" in systems:
        systems["other-tls"] = partial(ring_store, tls=True, checkout=arguments.beside)
    with ExitStack() as stack:
        for name, start in systems.items():
            say(f"starting {name}")
            store = stores[name] = stack.enter_context(start(folder / name))
            if isinstance(store, Ring):
                say(
                    "  pids: "
                    + ", ".join(f"{host.name} {host.pid}" for host in store.hosts.all)
                    + "; a holds the disks"
                )
            if any(case.start is not rates.Start.THIN for case in cases):
                rates.add_full_disk(store)
        results = {case: rates.measure(stores, case, arguments.rounds, arguments.seconds) for case in cases}
    if arguments.prototype:
        say("measuring the prototype")
        for case, result in rates.measure_prototype(arguments.prototype, folder / PROTOTYPE, arguments.seconds).items():
            if case in results:
                results[case][PROTOTYPE] = result
    print_tables(results)
    return [figure for case, found in results.items() for figure in ratios(case, found) + cpu_ratios(case, found)]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.disks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--systems", nargs="+", choices=STORES, default=STORES, metavar="NAME", help=", ".join(STORES))
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, metavar="NAME", help=", ".join(CASES))
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=1.5, help="of each run; default: %(default)s")
    parser.add_argument("--folder", type=Path, help="where the data goes; it needs 25 GB")
    parser.add_argument("--beside", type=Path, metavar="CHECKOUT", help="also measure the ring of that version")
    parser.add_argument("--prototype", type=Path, metavar="SCRIPT", help="compare CPU times with those of that program")
    arguments = parser.parse_args()
    if arguments.prototype and not arguments.prototype.is_file():
        parser.error(f"there is no file {arguments.prototype}")
    if arguments.beside and not (arguments.beside / "ringstead").is_dir():
        parser.error(f"{arguments.beside} is no checkout of Ringstead")
    if arguments.rounds < 1 or not 0.1 <= arguments.seconds <= 3600:
        parser.error("give at least one round, and 0.1 to 3600 seconds")
    if arguments.folder and not arguments.folder.is_dir():
        parser.error(f"there is no folder {arguments.folder}")
    if "catch-up" in arguments.cases and os.geteuid() != 0:
        parser.error("the case catch-up needs root; choose others with --cases")
    return arguments


def _interrupt_on_signals() -> None:
    """`unwind_on_signals` would raise inside trio's scheduler. KeyboardInterrupt is the one exception that trio expects."""
    for number in SIGNALS:
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)


def main() -> int:
    """Measure once."""
    arguments, figures = _arguments(), []

    def show(found: Sequence[Figure]) -> None:
        figures.extend(found)
        print(*found, sep="\n", flush=True)

    program("fio")
    _interrupt_on_signals()
    with tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as temporary:
        folder = Path(temporary).resolve()
        if cases := [case for name, case in rates.CASES.items() if name in arguments.cases]:
            (folder / "rates").mkdir()
            show(compare(folder / "rates", cases, arguments))
            shutil.rmtree(folder / "rates")
        for name in (each for each in _OWN_HOSTS if each in arguments.cases):
            say(f"measuring {name}")
            show(list(_OWN_HOSTS[name](folder / name, arguments.rounds, arguments.seconds)))
            shutil.rmtree(folder / name)
    if missed := sum(not figure.is_met for figure in figures):
        print(f"targets MISSED: {missed}")
    return 1 if missed else 0


if __name__ == "__main__":
    try:
        with first_error():
            sys.exit(main())
    except (KeyboardInterrupt, BaseExceptionGroup):  # `first_error` leaves only groups of interrupts
        sys.exit(128 + signal.SIGINT)
    except NotInstalled as error:
        sys.exit(f"{error}; `make bench-disks` installs it")
    except (SystemFailed, ServiceFailed, HypervisorError) as error:
        sys.exit(str(error))

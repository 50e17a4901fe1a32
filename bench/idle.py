"""What an idle node costs: processor time, wake-ups and memory of each process.

    python -m bench.idle [--against CHECKOUT] [--seconds 30] [--objects 5000] [--standby | --up]

It builds the three nodes of docs/start/cluster.md on loopback addresses, with default settings, and measures the second:
empty, holding objects, and after its console was opened. The first also runs the controller, and has a line of its own.
With `--standby`, failover is automatic, and the second node has a standby controller.

PSS divides a page among all processes that map it, so several nodes on one machine flatter each other: they share the
interpreter and its libraries. `alone` is what a node would take on a machine of its own: the PSS of its anonymous memory,
and every file page that any of its processes has resident, counted once and in full. MB are 10**6 bytes.
"""

from __future__ import annotations

import argparse
import mmap
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from array import array
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from bench.dialects import S3Dialect
from bench.load import send_each
from bench.systems.base import S3Access, SystemFailed, free_port, wait_s
from bench.systems.ringstead import Ringstead, checkout_path
from bench.systems.usage import activity_of, tree_of
from ringstead.one_machine.up import parse_exports
from ringstead.processes.control import ask, control_path
from ringstead.processes.sockets import free_port_range

SETTLE_S: Final = 65.0
"""The time for daemons and checkpoints to finish what a start or the writes gave them to do."""
OBJECT_BYTES: Final = 4096
_RESIDENT_FILE_PAGE: Final = 1 << 63 | 1 << 61
"""Bits of an entry of /proc/PID/pagemap, see proc(5)."""


def file_bytes(pids: Sequence[int]) -> int:
    """The pages of files that are resident in any of these processes, each counted once."""
    pages: set[tuple[str, str, int]] = set()
    for pid in pids:
        with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
            for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
                span, _, offset, device, inode, *name = line.split(maxsplit=5)
                if inode == "0":
                    continue
                start, end, first = (int(word, 16) // mmap.PAGESIZE for word in (*span.split("-"), offset))
                with suppress(OSError):  # an index maps far more than its file has
                    end = min(end, start + os.stat(name[0]).st_size // mmap.PAGESIZE + 1)
                entries = array("Q", os.pread(pagemap.fileno(), 8 * (end - start), 8 * start))
                pages.update(
                    (device, inode, page)
                    for page, entry in enumerate(entries, first)
                    if entry & _RESIDENT_FILE_PAGE == _RESIDENT_FILE_PAGE
                )
    return len(pages) * mmap.PAGESIZE


def _number(file: Path, name: str) -> int:
    return int(file.read_text().partition(f"\n{name}:")[2].split()[0])


def processes_of(state_dir: Path) -> dict[int, str]:
    """The names of a supervisor and all its descendants by pid, the supervisor first."""
    services = ask(control_path(state_dir / "run", "supervisor"), "status")["services"]
    names = {service["pid"]: service["name"] for service in services}
    supervisor = _number(Path(f"/proc/{services[0]['pid']}/status"), "PPid")
    names[supervisor] = "supervisor"
    return {pid: names.get(pid, "fork server") for pid in tree_of([supervisor])}


def measure(title: str, state_dirs: Mapping[str, Path], seconds: float) -> None:
    """Print the processes of the first node, and the totals of each."""
    wait_s(SETTLE_S)
    nodes = {name: processes_of(folder) for name, folder in state_dirs.items()}
    before = {pid: activity_of(pid) for processes in nodes.values() for pid in processes}
    wait_s(seconds)
    figures = {}
    for pid, now in [(pid, activity_of(pid)) for pid in before]:
        wake_ups = sum(count - before[pid].wake_ups.get(thread, 0) for thread, count in now.wake_ups.items())
        memory = (_number(Path(f"/proc/{pid}/smaps_rollup"), kind) * 1024 / 1e6 for kind in ("Pss", "Pss_Anon"))
        figures[pid] = 100 * (now.cpu_s - before[pid].cpu_s) / seconds, wake_ups / seconds, *memory
    print(f"\n{title:24}   % of core  wake-ups/s      PSS MB   anonymous       alone")
    for pid, name in next(iter(nodes.values())).items():
        _print_row(f"  {name}", figures[pid])
    for name, processes in nodes.items():
        totals = [sum(column) for column in zip(*(figures[pid] for pid in processes), strict=True)]
        _print_row(name, [*totals, totals[-1] + file_bytes(list(processes)) / 1e6])


def _print_row(name: str, figures: Sequence[float]) -> None:
    print(f"{name:24}{figures[0]:12.2f}" + "".join(f"{figure:12.1f}" for figure in figures[1:]), flush=True)


@contextmanager
def three_nodes(checkout: Path, folder: Path, port: int, api_port: int, standby: bool) -> Iterator[None]:
    """A cluster whose second node is at 127.0.0.1, with all data in place. Raises SystemFailed."""

    def node(number: int, *words: str, check: bool = True, group: str = "node") -> str:
        settings = {"PYTHONPATH": str(checkout), "RINGSTEAD_NODE": str(folder / f"n{number}" / "node.toml")}
        command = [sys.executable, "-m", "ringstead", group, *words]
        done = subprocess.run(
            command, cwd=folder, env=os.environ | settings, capture_output=True, text=True, check=False
        )
        if check and done.returncode:
            raise SystemFailed(f"{group} {words[0]}: {done.stderr}")
        return done.stdout

    ports = f"--port={port}", f"--api-port={api_port}", f"--node-port={free_port_range('', port, 4)}"
    with ExitStack() as stack:
        for number, address in enumerate(("127.0.0.11", "127.0.0.1", "127.0.0.13"), 1):
            (folder / f"disk{number}").mkdir()
            how = ["init"] if number == 1 else ["join", node(1, "token").split()[3]]
            stack.callback(node, number, "stop", check=False)
            node(number, *how, f"--address={address}", f"--zone=z{number}", *ports, "--allow-folders", f"disk{number}")
        node(1, "apply", "--yes", "--wait")
        if standby:
            node(1, "failover", "automatic", group="controller")
        yield


def fill(state_dir: Path, port: int, count: int) -> None:
    """Store small objects, as the user whose keys are in that folder."""
    keys = parse_exports((state_dir / "credentials.env").read_text())
    s3 = S3Dialect(S3Access(keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"]), f"127.0.0.1:{port}")
    send_each(port, [s3.head("PUT", "idle")], 1)
    heads = (s3.head("PUT", "idle", f"o{number}", body_bytes=OBJECT_BYTES) for number in range(count))
    send_each(port, (head + os.urandom(OBJECT_BYTES) for head in heads))


def measure_nodes(checkout: Path, folder: Path, seconds: float, object_count: int, standby: bool) -> None:
    """The nodes of a cluster of three."""
    port, api_port = free_port(), free_port()
    nodes = {
        "node with standby" if standby else "storage node": folder / "n2" / "state",
        "node with controller": folder / "n1" / "state",
    }
    with three_nodes(checkout, folder, port, api_port, standby):
        measure("empty", nodes, seconds)
        fill(folder / "n1" / "state", port, object_count)
        measure(f"{object_count:,} objects", nodes, seconds)
        began_s = time.monotonic()
        urllib.request.urlopen(f"http://127.0.0.1:{api_port}/console/buckets", timeout=60).close()
        measure(f"console opened in {time.monotonic() - began_s:.1f} s", nodes, seconds)


def measure_up(checkout: Path, folder: Path, seconds: float, object_count: int) -> None:
    """`ringstead up` as the other benchmarks run it: three devices, two proxies, no controller and no console."""
    system = Ringstead(folder)
    system.checkout = checkout
    with system:
        measure("empty", {"ringstead up": system.data}, seconds)
        fill(system.data, system.port, object_count)
        measure(f"{object_count:,} objects", {"ringstead up": system.data}, seconds)


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--against", type=checkout_path, metavar="CHECKOUT", help="measure that version too, afterwards"
    )
    parser.add_argument("--seconds", type=float, default=30.0, help="of each measurement")
    parser.add_argument("--objects", type=int, default=5000, help="of 4 KiB")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--standby", action="store_true", help="three controllers with automatic failover")
    kinds.add_argument("--up", action="store_true", help="`ringstead up` instead of three nodes")
    arguments = parser.parse_args()
    if arguments.seconds <= 0:
        parser.error("--seconds must be above 0")
    for checkout in filter(None, (Ringstead.checkout, arguments.against)):
        print(f"\n{checkout}")
        with tempfile.TemporaryDirectory(prefix="ringstead-idle-") as folder:
            run = measure_up if arguments.up else partial(measure_nodes, standby=arguments.standby)
            run(checkout.resolve(), Path(folder), arguments.seconds, arguments.objects)


if __name__ == "__main__":
    main()

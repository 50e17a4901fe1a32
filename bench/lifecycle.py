"""What lifecycle rules cost: time, processor time and memory of the daemon over a container of many objects.

    python -m bench.lifecycle [--objects 100000] [--size 100] [--rate N] [--checkout DIR] [--port 8080] [--folder DIR]

A cluster of three devices with three replicas. The objects are put into the devices while it is down (systems/offline.py).
Then three rules are set in turn, with the daemon's rates lifted:

- one by which nothing is due yet: a walk reads the whole listing;
- one by which a tenth is due: the objects under a prefix go, each as a majority of its devices says;
- one by which the rest is due.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from time import monotonic
from typing import Any

from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import say
from bench.systems.base import wait_s
from bench.systems.offline import write_objects
from bench.systems.ringstead import Ringstead, checkout_path
from bench.systems.usage import cpu_of
from bench.verify import ask
from proxy.s3.buckets.expiration import RULES_S
from ringstead.processes.control import ask as control
from ringstead.processes.control import control_path

CONTAINER = "lifecycle"
RULE = (
    "<LifecycleConfiguration><Rule><ID>bench</ID><Filter><Prefix>{}</Prefix></Filter><Status>Enabled</Status>"
    "<Expiration><Date>{}-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"
)


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.lifecycle", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--objects", type=int, default=100_000, help="number of objects, a power of ten")
    parser.add_argument("--size", type=int, default=100, help="bytes of each object")
    parser.add_argument("--rate", type=float, default=1e6, help="limit of deletions a second")
    parser.add_argument("--checkout", type=checkout_path, default=Ringstead.checkout, help="the source to measure")
    parser.add_argument("--port", type=int, help="of the cluster")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="ringstead-lifecycle-", dir=arguments.folder) as folder:
        system = Ringstead(Path(folder))
        system.port, system.checkout = arguments.port or system.port, arguments.checkout
        with system:
            if ask(system.port, dialect_of(system, "swift").head("PUT", CONTAINER)).status not in (201, 202):
                raise WrongAnswerError("no container")
        assert system.swift is not None
        account = system.swift.account_path.rpartition("/")[2]
        write_objects(system.data, account, CONTAINER, arguments.objects, arguments.size)
        settings = system.data / "config" / "daemons.toml"
        settings.write_text(settings.read_text() + "lifecycle_interval_s = 0.1\n")
        say(f"{arguments.objects:,} objects are there")
        with system:
            measure(system, arguments.objects, arguments.rate)
    return 0


def measure(system: Ringstead, count: int, objects_per_s: float = 1e6) -> None:
    """The walks, as a table."""
    services: Any = system._ask("status")["services"]
    pid = next(service["pid"] for service in services if service["kind"] == "daemons")
    path = control_path(system.data / "run", "daemons")
    control(path, "change", timeout_s=60.0, name="lifecycle", rates={"objects_per_s": objects_per_s, "rows_per_s": 1e9})
    print(
        "| walk | rows | deleted | time | CPU of the daemons | for each deleted | with the devices | memory | at most |"
    )
    print("| --- " * 9 + "|")
    digits = len(str(count)) - 2
    walks = ("nothing is due", "", 2200), ("a tenth is due", f"o{0:0{8 - digits}d}", 2020), ("all is due", "", 2020)
    for name, prefix, year in walks:
        wait_s(RULES_S)  # the last walk's work on the devices ends meanwhile
        before = _statistics(path)
        memory, cpu_s, all_s, began_s = [_memory_mb(pid)], cpu_of([pid]), system.cpu_s(), monotonic()
        rule = RULE.format(prefix, year).encode()
        head = dialect_of(system, "s3").head("PUT", CONTAINER, query="lifecycle=", body_bytes=len(rule))
        if (answer := ask(system.port, head + rule)).status != 200:
            raise WrongAnswerError(f"the rule was answered {answer.status}: {answer.body!r}")
        while (now := _statistics(path))["walks"] == before["walks"]:
            memory.append(_memory_mb(pid))
            wait_s(0.2)
        took_s, cpu_s, all_s = monotonic() - began_s, cpu_of([pid]) - cpu_s, system.cpu_s() - all_s
        deleted = sum(now["expired"].values()) - sum(before["expired"].values())
        if bool(deleted) != (year == 2020):
            raise WrongAnswerError(f"{name}, and {deleted} objects were deleted")
        each = " | ".join(f"{1e3 * used_s / deleted:.2f} ms" if deleted else "" for used_s in (cpu_s, all_s))
        print(
            f"| {name} | {now['rows'] - before['rows']:,} | {deleted:,} | {took_s:.1f} s | {cpu_s:.1f} s "
            f"| {each} | {memory[0]:.0f} MB | {max(memory):.0f} MB |",
            flush=True,
        )


def _statistics(path: Path) -> dict[str, Any]:
    answer: Any = control(path, "status", timeout_s=60.0)
    found: dict[str, Any] = answer["daemons"]["lifecycle"]["statistics"]
    return found


def _memory_mb(pid: int) -> float:
    """Without mapped files: the devices' indexes are read through such."""
    text = Path(f"/proc/{pid}/status").read_text()
    return int(next(line.split()[1] for line in text.splitlines() if line.startswith("RssAnon:"))) / 1e3


if __name__ == "__main__":
    sys.exit(main())

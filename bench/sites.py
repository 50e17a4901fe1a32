"""Whether replication to a second site keeps up, and what it costs clients.

    python -m bench.sites [--seconds 10] [--rounds 3] [--case WORD]

Two clusters run, each on its own half of the processors, as two sites would. Each round has three runs: uploads at full
speed into a bucket without a rule, the same into a replicated bucket, and uploads into that one at half of the first rate.
Between the last two, the rate is taken at which the backlog is copied. All rates are shares of the first.
The lag is the time from the last upload until nothing waits. At the end every copy is compared.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from statistics import median
from typing import NamedTuple

import trio

from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.features import VERSIONING
from bench.load import WrongAnswerError, run_plan, send_each
from bench.measure import say
from bench.plan import LoadPlan
from bench.systems.base import wait_s
from bench.systems.ringstead import Ringstead
from proxy.sites.service import Sites
from ringstead.commands.cluster.remotes import ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE, with_sites

PUTS_PER_S_MAX = 5000
HEADER = "| upload | without a rule | replicated | copying | steady load | lag after it |\n| --- |" + " ---: |" * 5


class Round(NamedTuple):
    """What one round saw."""

    best_per_s: float
    replicated_share: float
    copied_share: float
    steady_share: float
    lag_s: float


@dataclass
class Case:
    """One kind of upload."""

    name: str
    size_bytes: int
    connections: int
    versions: bool = True
    rounds: list[Round] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=count)

    def prepare(self, source: Ringstead) -> None:
        """Make both buckets, and the rule."""
        head, (query, text) = dialect_of(source, "s3").head, VERSIONING
        for bucket in (self.name, f"{self.name}-alone"):
            versioning = head("PUT", bucket, query=query, body_bytes=len(text)) + text.encode()
            send_each(source.port, [head("PUT", bucket), *[versioning] * self.versions], connections=1)
        source.command("bucket", "replicate", self.name, "--to", f"other/{self.name}", "--create", "--wait")

    def run(self, source: Ringstead, seconds: int) -> None:
        """One round."""
        best_per_s = self._full_speed(source, f"{self.name}-alone", seconds)
        replicated_per_s = self._full_speed(source, self.name, seconds)
        copied_per_s = copy_rate(source)
        began_s = time.monotonic()
        sent = send_each(source.port, self._paced(source, best_per_s / 2, 2 * seconds), self.connections)
        ended_s = time.monotonic()
        lag_s = wait_for_copies(source) - ended_s
        self.rounds.append(
            Round(
                best_per_s,
                replicated_per_s / best_per_s,
                copied_per_s / best_per_s,
                sent / (ended_s - began_s) / best_per_s,
                lag_s,
            )
        )
        say(f"{self.name}: {self.rounds[-1]}")

    def row(self) -> str:
        """Its line in the table."""
        best, replicated, copied, steady, lag_s = map(median, zip(*self.rounds, strict=True))
        rate = f"{best:,.0f}/s" if self.size_bytes < 1024**2 else f"{best * self.size_bytes / 1e6:,.0f} MB/s"
        shares = " | ".join(f"{share:.0%}" for share in (replicated, copied, steady))
        return f"| {self.name} ({self.connections}) | {rate} | {shares} | {lag_s:.1f} s |"

    def _heads(self, source: Ringstead, bucket: str, total: int) -> list[bytes]:
        head = dialect_of(source, "s3").head
        return [head("PUT", bucket, str(next(self.numbers)), body_bytes=self.size_bytes) for _ in range(total)]

    def _full_speed(self, source: Ringstead, bucket: str, seconds: int) -> float:
        heads = self._heads(source, bucket, PUTS_PER_S_MAX * seconds)
        plan = LoadPlan(heads, [True] * len(heads), self.size_bytes, once=True)
        result = run_plan(source.base_url, plan, connections=self.connections, seconds=seconds)
        if result.errors:
            raise WrongAnswerError(f"PUT in {bucket}: {result.errors} errors")
        return result.rate

    def _paced(self, source: Ringstead, per_s: float, seconds: int) -> Iterator[bytes]:
        heads, body = self._heads(source, self.name, int(per_s * seconds)), os.urandom(self.size_bytes)
        began_s = time.monotonic()
        for index, head in enumerate(heads):
            wait_s(max(0.0, began_s + index / per_s - time.monotonic()))
            yield head + body


def copy_rate(source: Ringstead) -> float:
    """Objects a second, until nothing waits."""

    async def measure(sites: Sites) -> float:
        began_s = time.monotonic()  # once connected: what is copied until then is not counted either
        backlog = sum(status.backlog for status in await sites.statuses())
        return backlog / (await _in_sync(sites) - began_s)

    return with_sites(source.data, None, measure)


def wait_for_copies(source: Ringstead) -> float:
    """The monotonic time at which nothing waited any more."""
    return with_sites(source.data, None, _in_sync)


async def _in_sync(sites: Sites) -> float:
    while states := {status.state for status in await sites.statuses()} - {"in sync"}:
        if states != {"copying"}:
            raise WrongAnswerError(f"replication is {', '.join(states)}")
        await trio.sleep(0.1)
    return time.monotonic()


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.sites", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--seconds", type=int, default=10, help="of a run at full speed; the steady one takes twice that"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--case", default="", metavar="WORD", help="only the cases with this in their name")
    arguments, cpus = parser.parse_args(), sorted(os.sched_getaffinity(0))
    cases = [Case("4k-versions", 4096, 32), Case("4k-plain", 4096, 32, versions=False), Case("4k-single", 4096, 1)]
    cases = [case for case in (*cases, Case("8m-versions", 8 * 1024**2, 4)) if arguments.case in case.name]
    if len(cpus) < 2:
        parser.error("two sites need two processors")
    unwind_on_signals()
    with ExitStack() as stack:

        def started(own: list[int]) -> Ringstead:
            os.sched_setaffinity(0, own)  # the load stays on the half that was set last
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-sites-")))
            system = Ringstead(folder, "--devices-per-zone", "1", "--workers", str(len(own)))
            stack.enter_context(system)
            return system

        source, target = started(cpus[: len(cpus) // 2]), started(cpus[len(cpus) // 2 :])
        os.environ.update({ACCESS_KEY_VARIABLE: target.s3.access_key, SECRET_KEY_VARIABLE: target.s3.secret_key})
        source.command("remote", "add", "other", target.base_url)
        for case in cases:
            case.prepare(source)
            for _ in range(arguments.rounds):
                case.run(source, arguments.seconds)
            source.command("bucket", "compare", case.name)
    print(HEADER, *(case.row() for case in cases), sep="\n")


if __name__ == "__main__":
    main()

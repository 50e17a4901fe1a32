"""What S3's bucket features cost, and a plain bucket beside that of another checkout.

    python -m bench.features [--against CHECKOUT [--swift]] [--seconds 3] [--rounds 5]

Signed requests for 4 KiB at 32 connections; with --against also Swift's plain requests, and its pages of 1,000 names. All
cases take turns in each round, after one that is not counted. A ratio is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError, run_plan, send_each
from bench.measure import say
from bench.plan import LoadPlan
from bench.systems.ringstead import Ringstead

SIZE_BYTES = 4096
CONNECTIONS = 32
PUTS_PER_S_MAX = 10_000
VERSIONING = ("versioning=", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
ENCRYPTION = (
    "encryption=",
    (
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
        "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
    ),
)


@dataclass
class Case:
    """One method in one bucket, which is named after what is special about it."""

    system: Ringstead
    method: str
    bucket: str
    base: Case | None = None
    setting: tuple[str, str] | None = None
    names: tuple[str, ...] = tuple(map(str, range(1000)))
    """Written before; what GET reads."""
    dialect: str = "s3"
    runs: list[tuple[float, float]] = field(default_factory=list)
    """Requests a second, and microseconds of processor time for each."""

    def prepare(self) -> None:
        """Make the bucket."""
        head, port = dialect_of(self.system, self.dialect).head, self.system.port
        requests = [head("PUT", self.bucket)]
        if self.setting:
            query, text = self.setting
            requests.append(head("PUT", self.bucket, query=query, body_bytes=len(text)) + text.encode())
        send_each(port, requests, connections=1)
        if self.method != "PUT":
            puts = (head("PUT", self.bucket, name, body_bytes=SIZE_BYTES) + bytes(SIZE_BYTES) for name in self.names)
            send_each(port, puts, connections=CONNECTIONS)

    def run(self, seconds: int) -> None:
        """Measure once."""
        head, writes = dialect_of(self.system, self.dialect).head, self.method == "PUT"
        if writes:
            names = (f"{len(self.runs)}-{number}" for number in range(PUTS_PER_S_MAX * seconds))
            heads = [head("PUT", self.bucket, name, body_bytes=SIZE_BYTES) for name in names]
        elif self.method == "LIST":
            heads = [head("GET", self.bucket, query="format=json")]
        else:
            heads = [head("GET", self.bucket, name) for name in self.names]
        plan, before_s = LoadPlan(heads, [writes] * len(heads), SIZE_BYTES, once=writes), self.system.cpu_s()
        result = run_plan(self.system.base_url, plan, connections=CONNECTIONS, seconds=seconds, head=False)
        if result.errors:
            raise WrongAnswerError(f"{self.method} in {self.bucket}: {result.errors} errors")
        self.runs.append((result.rate, (self.system.cpu_s() - before_s) / result.requests * 1e6))

    def row(self) -> str:
        """Its line in the table."""
        rates, cpu_us = zip(*self.runs[1:], strict=True)
        compared = ""
        if self.base is not None:
            ratios = [rate / other for rate, (other, _) in zip(rates, self.base.runs[1:], strict=True)]
            compared = f"{median(ratios):.0%} ({min(ratios):.0%} to {max(ratios):.0%}) of {self.base.bucket}"
        return f"| {self.method} {self.bucket} | {median(rates):,.0f}/s | {median(cpu_us):.0f} us | {compared} |"


def cases_of(ours: Ringstead, other: Ringstead | None) -> list[Case]:
    """Each stands next to the one that it is compared with."""
    statements = [
        {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::policy/{number}/*"}
        for number, effect in enumerate(("Allow", "Deny") * 25)
    ]
    policy = ("policy=", json.dumps({"Version": "2012-10-17", "Statement": statements}))
    get, put = (Case(ours, method, "plain", other and Case(other, method, "other")) for method in ("GET", "PUT"))
    single = Case(ours, "GET", "1-version", get, VERSIONING, ("key",))
    cases = (
        *(get.base, get, Case(ours, "GET", "policy", get, policy), Case(ours, "GET", "encrypted", get, ENCRYPTION)),
        *(single, Case(ours, "GET", "1000-versions", single, VERSIONING, ("key",) * 1000)),
        *(put.base, put, Case(ours, "PUT", "versioned", put, VERSIONING), Case(ours, "PUT", "encrypted", put)),
    )
    found = [case for case in cases if case is not None]
    for method in ("GET", "PUT", "LIST") if other else ():
        assert other is not None
        base = Case(other, method, f"swift-other-{method.lower()}", dialect="swift")
        found += [base, Case(ours, method, f"swift-{method.lower()}", base, dialect="swift")]
    return found


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.features", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="another version's source")
    parser.add_argument("--swift", action="store_true", help="only Swift's GET and PUT")
    parser.add_argument("--seconds", type=int, default=3, help="of each run")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    if arguments.swift and not arguments.against:
        parser.error("--swift needs --against")
    unwind_on_signals()
    with ExitStack() as stack:

        def started(checkout: Path) -> Ringstead:
            system = Ringstead(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-features-"))))
            system.checkout = checkout.resolve()
            stack.enter_context(system)
            return system

        cases = cases_of(started(Ringstead.checkout), arguments.against and started(arguments.against))
        if arguments.swift:
            cases = [case for case in cases if case.dialect == "swift" and case.method != "LIST"]
        for case in cases:
            case.prepare()
        for number in range(arguments.rounds + 1):
            say(f"round {number} of {arguments.rounds}")
            for case in cases[:: -1 if number % 2 else 1]:
                case.run(arguments.seconds)
    print("| case | rate | CPU each | ratio |\n| --- | ---: | ---: | --- |", *(case.row() for case in cases), sep="\n")


if __name__ == "__main__":
    main()

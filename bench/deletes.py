"""S3's DeleteObjects beside MinIO: one client deletes objects of 4 KiB, 1,000 in each request.

    python -m bench.deletes [--against CHECKOUT] [--requests 3] [--rounds 3]

The systems take turns. Before each turn the objects are uploaded, and afterwards the bucket must list nothing. A ratio is
the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from time import monotonic
from typing import Final

from bench.bodies import draw_bodies
from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError, send_each
from bench.measure import say
from bench.plan import object_name
from bench.systems.base import NotInstalled, System, SystemFailed
from bench.systems.minio import Minio
from bench.systems.ringstead import Ringstead, checkout_path
from bench.verify import ask
from bench.workloads import KIB

BUCKET: Final = "deletes"
KEY_COUNT: Final = 1000


def run(system: System, numbers: range) -> tuple[float, float]:
    """Upload and delete these objects; deletions a second, and microseconds of processor time for each."""
    head, bodies = dialect_of(system, "s3").head, draw_bodies(4 * KIB)
    puts = (head("PUT", BUCKET, object_name(n), body_bytes=bodies.size_bytes) + bodies.body(n) for n in numbers)
    send_each(system.port, puts)
    requests = []
    for start in range(0, len(numbers), KEY_COUNT):
        keys = "".join(f"<Object><Key>{object_name(n)}</Key></Object>" for n in numbers[start : start + KEY_COUNT])
        body = f"<Delete>{keys}</Delete>".encode()
        digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest())
        signed = head("POST", BUCKET, query="delete=", body_bytes=len(body)).removesuffix(b"\r\n")
        requests.append(b"%bContent-MD5: %b\r\n\r\n%b" % (signed, digest, body))
    cpu_s, began_s = system.cpu_s(), monotonic()
    answers = [ask(system.port, request) for request in requests]
    took_s, cpu_s = monotonic() - began_s, system.cpu_s() - cpu_s
    listing = ask(system.port, head("GET", BUCKET, query="list-type=2"))
    deleted = sum(answer.body.count(b"<Deleted>") for answer in answers)
    if deleted != len(numbers) or listing.status != 200 or b"<Key>" in listing.body:
        raise WrongAnswerError(f"{system.name} has not deleted all objects: {answers[0].body[:300]!r}")
    return deleted / took_s, cpu_s / deleted * 1e6


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.deletes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--against", type=checkout_path, metavar="CHECKOUT", help="another version's source")
    parser.add_argument("--requests", type=int, default=3, help="in a round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    if min(arguments.requests, arguments.rounds) < 1:
        parser.error("--requests and --rounds must be at least 1")
    unwind_on_signals()
    with ExitStack() as stack:

        def folder() -> Path:
            made = tempfile.TemporaryDirectory(prefix="ringstead-deletes-", dir=arguments.folder)
            return Path(stack.enter_context(made))

        systems: dict[str, System] = {"minio": Minio(folder()), "ringstead": Ringstead(folder())}
        if arguments.against:
            other = systems["other"] = Ringstead(folder())
            other.checkout = arguments.against
        for system in systems.values():
            stack.enter_context(system)
            send_each(system.port, [dialect_of(system, "s3").head("PUT", BUCKET)], 1)
        runs: dict[str, list[tuple[float, float]]] = {name: [] for name in systems}
        count = arguments.requests * KEY_COUNT
        for index in range(arguments.rounds):
            say(f"round {index + 1}")
            for name, system in systems.items():
                runs[name].append(run(system, range(index * count, (index + 1) * count)))
    print("| system | objects a second | CPU each | / MinIO |\n| --- | --- | ---: | ---: |")
    for name, results in runs.items():
        rates, cpu_us = zip(*results, strict=True)
        ratio = median(rate / theirs for rate, (theirs, _) in zip(rates, runs["minio"], strict=True))
        spread = f"{median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"
        print(f"| {name} | {spread} | {median(cpu_us) / 1e3:.2f} ms | {ratio:.1f} |")


if __name__ == "__main__":
    try:
        main()
    except (NotInstalled, SystemFailed, WrongAnswerError) as error:
        sys.exit(str(error))

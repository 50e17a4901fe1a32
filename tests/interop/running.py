"""Runs an outside suite of unittest classes in processes of its own environment."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from queue import Empty, SimpleQueue

OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
Outcomes = dict[str, tuple[str, str]]
"""(passed, failed or skipped; why) by the name of the test."""


def enter_own_network(module: str) -> None:
    """Start this program again with loopback as its only network. Returns in that second process."""
    if not os.environ.pop("RINGSTEAD_OWN_NETWORK", ""):
        if os.geteuid():
            sys.exit("libvirt hosts with networks need root")
        command = [*OWN_NETWORK, sys.executable, "-m", module, *sys.argv[1:]]
        os.execvpe("unshare", command, os.environ | {"RINGSTEAD_OWN_NETWORK": "1"})


@dataclass(frozen=True)
class Suite:
    python: Path
    package: str
    """The names of its tests leave this out."""
    folder: Path
    """Its home and working directory. It gets `workers.log` and `outcomes.jsonl`, which has a line for each class."""
    variables: dict[str, str]

    def tests(self, *packages: str) -> list[str]:
        """The names of all tests in these packages."""
        with self._worker(*packages) as worker:
            return sorted(json.loads(worker.communicate()[0]))

    def run(self, tests: list[str], jobs: int) -> Outcomes:
        """Run this many classes at a time, and print a line for each."""
        classes: SimpleQueue[list[str]] = SimpleQueue()
        for _, names in groupby(tests, lambda test: test.rpartition(".")[0]):
            classes.put(list(names))
        outcomes: Outcomes = {}
        with ThreadPoolExecutor(jobs) as pool:
            for worker in [pool.submit(self._feed, classes, outcomes, len(tests)) for _ in range(jobs)]:
                worker.result()
        return outcomes

    def _worker(self, *arguments: str) -> subprocess.Popen[str]:
        command = [self.python, "-W", "ignore", "-I", Path(__file__).with_name("worker.py"), self.package, *arguments]
        own = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **self.variables}
        with (self.folder / "workers.log").open("a") as log:
            pipe = subprocess.PIPE
            return subprocess.Popen(command, env=own, cwd=self.folder, stdin=pipe, stdout=pipe, stderr=log, text=True)

    def _feed(self, classes: SimpleQueue[list[str]], outcomes: Outcomes, test_count: int) -> None:
        """Feed one process until no class is left."""
        with self._worker() as worker:
            while True:
                try:
                    names = classes.get_nowait()
                except Empty:
                    return
                print(json.dumps(names), file=worker.stdin, flush=True)
                outcomes |= (found := json.loads(worker.stdout.readline()))
                with (self.folder / "outcomes.jsonl").open("a") as file:
                    file.write(json.dumps(found) + "\n")
                counts = Counter(outcome for outcome, _ in found.values())
                said = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
                print(f"[{len(outcomes)}/{test_count}] {names[0].rpartition('.')[0]}: {said}", flush=True)

"""Processor time of list commands and of shell completion, against a running cluster.

    python -m bench.command_line [--data DIR] [--runs 11]

Without --data, the commands find their cluster as usual, so this also works on a node. Each figure is the median user
and system time of the command's own process, after one run that fills the caches. Exits with 1 if one misses its target.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

LIST_TARGET_S: Final = 0.4
COMPLETION_TARGET_S: Final = 0.2
LISTS: Final = tuple(f"{noun} list" for noun in ("server", "user", "volume", "image", "network", "host", "certificate"))
COMPLETIONS: Final = ("", "server ", "ring ", "node ", "server show ", "server create web --flavor ", "user show ")


def run_once(words: Sequence[str], environment: Mapping[str, str]) -> tuple[float, float]:
    """The processor and wall-clock seconds of one command."""
    before, began_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    done = subprocess.run([sys.executable, "-m", "ringstead", *words], env=environment, stdout=subprocess.DEVNULL)
    if done.returncode:
        sys.exit(done.returncode)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, time.monotonic() - began_s


def main() -> int:
    """Print a line for each command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", metavar="DIR", help="the folder of a cluster that `ringstead up` runs")
    parser.add_argument("--runs", type=int, default=11, choices=range(1, 1000), metavar="N")
    options = parser.parse_args()
    usual = os.environ | ({"RINGSTEAD_DATA": options.data} if options.data else {})
    usual.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package has its bytecode
    cases = [(line, line.split(), usual, LIST_TARGET_S) for line in LISTS]
    for line in COMPLETIONS:
        asked = {"COMP_WORDS": f"ringstead {line}", "COMP_CWORD": str(len(line.split()) + 1)}
        cases.append(
            (f"{line}<Tab>", [], usual | asked | {"_RINGSTEAD_COMPLETE": "bash_complete"}, COMPLETION_TARGET_S)
        )
    print(f"{'COMMAND':<34}  CPU s  WALL s  TARGET s")
    missed = False
    for title, words, environment, target_s in cases:
        runs = [run_once(words, environment) for _ in range(options.runs + 1)][1:]
        cpu_s, wall_s = map(statistics.median, zip(*runs, strict=True))
        print(f"{title:<34}{cpu_s:7.3f}{wall_s:8.3f}{target_s:10.1f}", flush=True)
        missed |= cpu_s >= target_s
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())

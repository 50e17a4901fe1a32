"""Runs in an outside suite's own environment. The argument is the package that the names of its tests begin with.

Reads the names of one class's tests as a JSON line, and answers with their outcomes. With packages below that one as further
arguments, it prints the names of their tests instead.

Tempest's own runner would import all of its tests first, and report a class that can't be set up in place of its tests.
"""

import importlib
import json
import os
import pkgutil
import sys
import unittest
from collections.abc import Iterator

PREFIX = sys.argv[1] + "."


def name_of(test: unittest.TestCase) -> str:
    return test.id().partition("[")[0].partition("(")[0].removeprefix(PREFIX)


def find(package: str) -> Iterator[str]:
    for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        if module.name.rpartition(".")[2].startswith("test_"):
            for owner in vars(importlib.import_module(module.name)).values():
                if isinstance(owner, type) and issubclass(owner, unittest.TestCase) and owner.__module__ == module.name:
                    for test in unittest.defaultTestLoader.getTestCaseNames(owner):
                        yield f"{module.name}.{owner.__name__}.{test}".removeprefix(PREFIX)


def run(names: list[str]) -> dict[str, tuple[str, str]]:
    """(passed, failed or skipped; why) for each test. What happens to the class counts for all its tests."""
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromNames([PREFIX + name for name in names]).run(result)
    outcomes = dict.fromkeys(names, ("passed", ""))
    for outcome, found in (("skipped", result.skipped), ("failed", result.failures + result.errors)):
        for test, why in found:
            outcomes |= dict.fromkeys([name_of(test)] if name_of(test) in outcomes else names, (outcome, why))
    return outcomes


if __name__ == "__main__":
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)  # what tests print must not mix with the answers
        if sys.argv[2:]:
            print(json.dumps([name for package in sys.argv[2:] for name in find(PREFIX + package)]), file=answers)
        else:
            for line in sys.stdin:
                print(json.dumps(run(json.loads(line))), file=answers, flush=True)

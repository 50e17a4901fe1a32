"""Runs in Tempest's own environment. Reads the names of one class's tests as a JSON line, and answers with their outcomes.

Tempest's own runner would import all of its tests first, and report a class that can't be set up in place of its tests.
"""

import json
import os
import sys
import unittest


def run(names: list[str]) -> dict[str, tuple[str, str]]:
    """(passed, failed or skipped; why) for each test. What happens to the class counts for all its tests."""
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromNames([f"tempest.api.{name}" for name in names]).run(result)
    outcomes = dict.fromkeys(names, ("passed", ""))
    for outcome, found in (("skipped", result.skipped), ("failed", result.failures + result.errors)):
        for test, why in found:
            name = test.id().partition("[")[0].removeprefix("tempest.api.")
            outcomes |= dict.fromkeys([name] if name in outcomes else names, (outcome, why))
    return outcomes


if __name__ == "__main__":
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)  # what tests print must not mix with the answers
        for line in sys.stdin:
            print(json.dumps(run(json.loads(line))), file=answers, flush=True)

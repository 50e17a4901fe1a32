"""Runs in Tempest's environment. Reads a module and a pattern as a JSON line, and answers with the outcomes of its tests."""

import json
import os
import re
import sys
import unittest


def selected(suite: unittest.TestSuite, pattern: str) -> list[str]:
    """Drop the tests that do not match; -> the names of the rest. gabbi's suites hold its fixtures, so they must stay."""
    kept, names = [], []
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            found = selected(test, pattern)
        else:
            found = [test.id()] if re.search(pattern, test.id()) else []
        kept += [test] if found else []
        names += found
    suite._tests = kept
    return names


def run(module: str, pattern: str) -> dict[str, tuple[str, str]]:
    """(passed, failed or skipped; why) for each test. What happens to a class or a fixture counts for all tests."""
    result, suite = unittest.TestResult(), unittest.defaultTestLoader.loadTestsFromName(module)
    names = selected(suite, pattern)
    suite.run(result)
    outcomes = dict.fromkeys(names, ("passed", ""))
    for outcome, found in (("skipped", result.skipped), ("failed", result.failures + result.errors)):
        for test, why in found:
            outcomes |= dict.fromkeys([test.id()] if test.id() in outcomes else names, (outcome, why))
    return outcomes


if __name__ == "__main__":
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)  # what tests print must not mix with the answers
        for line in sys.stdin:
            print(json.dumps(run(*json.loads(line))), file=answers, flush=True)

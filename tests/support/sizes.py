"""The switch between the usual size of the tests and their full size.

At full size, tests use more seeds, files, faults and crash points, and those that take minutes run too. The switch is an
environment variable and not an option of pytest, because modules need it while they are imported.
"""

import os

import pytest

FULL_SIZE = os.environ.get("RINGSTEAD_FULL_SIZE") == "1"

full_size_only = pytest.mark.skipif(not FULL_SIZE, reason="runs only at full size: set RINGSTEAD_FULL_SIZE=1")

"""The choice of tests in `make quick`, and its deadline."""

import math
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suites.quick import ALWAYS, MANUAL, nearest_first

ROOT = Path(__file__).parents[2]
TESTS = {
    "tests/test_architecture.py": "",
    "tests/proxy/store/test_cache.py": "",
    "tests/proxy/store/test_names.py": "",
    "tests/proxy/s3/test_by_module.py": "from proxy.store.names import check",
    "tests/proxy/s3/test_by_package.py": "from proxy.store import (\n    cache,\n    names,\n)",
    "tests/proxy/s3/test_unrelated.py": "from proxy.store.names_of_others import check",
    MANUAL: "",
}


def test_tests_are_ordered_by_their_distance_from_the_change() -> None:
    """The namesake comes first, then importers, then neighbours, then those that always run."""
    assert nearest_first(["proxy/store/names.py"], TESTS) == [
        "tests/proxy/store/test_names.py",
        "tests/proxy/s3/test_by_module.py",
        "tests/proxy/s3/test_by_package.py",
        "tests/proxy/store/test_cache.py",
        "tests/test_architecture.py",
    ]


def test_changed_tests_and_pages_are_checked() -> None:
    """A page has the tests of the manual."""
    changed = ["tests/proxy/s3/test_unrelated.py", "docs/python.md"]
    assert nearest_first(changed, TESTS) == ["tests/proxy/s3/test_unrelated.py", MANUAL, "tests/test_architecture.py"]


def test_the_tests_that_always_run_exist() -> None:
    """Otherwise a checkout without changes would get no tests."""
    assert [place for place in ALWAYS if not (ROOT / place).exists()] == []


@pytest.mark.slow
@pytest.mark.parametrize(("end_s", "expected"), [(math.inf, "ba 0"), (-math.inf, " 2")])
def test_files_run_in_their_order_until_the_deadline(tmp_path: Path, end_s: float, expected: str) -> None:
    """Those that are left are counted."""
    for name in "ab":
        (tmp_path / f"test_{name}.py").write_text(f"def test():\n    print({name!r}, end='', file=open('ran', 'a'))\n")
    program = (
        f"import sys; sys.path.insert(0, {str(ROOT)!r}); import pytest; from tests.suites.quick import Deadline;"
        f"deadline = Deadline(['test_b.py', 'test_a.py'], float('{end_s}')); pytest.main([], plugins=[deadline]);"
        "print('', deadline.left_count, end='', file=open('ran', 'a'))"
    )
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, capture_output=True)
    assert (tmp_path / "ran").read_text() == expected

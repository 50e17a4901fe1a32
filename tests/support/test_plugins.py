"""The plugins that choose tests, shuffle them and refuse skips, on a small suite in a pytest of its own."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow
CHECKOUT = Path(__file__).parents[2]
PLUGINS = ("tests.support.selection", "tests.support.skips", "xdist.plugin")
MARKED = """
import pytest

@pytest.fixture
def real_processes(): ...
@pytest.fixture
def server(real_processes): ...

def test_plain(): ...
def test_with_a_server(server): ...
@pytest.mark.slow
def test_slow(): ...
@pytest.mark.fast
def test_chosen(server): ...
"""
SKIPPED = """
import pytest

def test_listed(): pytest.skip("takes hours")
def test_listed_for_another_reason(): pytest.skip("no program")
@pytest.mark.skip("takes hours")
def test_unlisted(): ...
"""
TASKS = """
import trio

async def note(number, ran): ran.append(number)

async def race(ran):
    for _ in range(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(note, "1", ran)
            nursery.start_soon(note, "2", ran)

def test_race():
    trio.run(race, ran := [])
    print("RAN", "".join(ran))
"""


def run_pytest(folder: Path, *options: str) -> str:
    """What it prints, with a line for each test."""
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n  cluster\n  slow\n  fast\n")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"PYTHONPATH": str(CHECKOUT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-rA", *(f"-p{plugin}" for plugin in PLUGINS), *options]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False).stdout


def names(outcome: str, output: str) -> list[str]:
    return re.findall(rf"^{outcome} (?:\S+::)?(\S+)", output, re.MULTILINE)


def test_every_test_is_in_exactly_one_half(tmp_path: Path) -> None:
    """Marks and fixtures of servers take a test out of the fast half, unless it is marked `fast`."""
    (tmp_path / "test_a.py").write_text(MARKED)
    assert names("PASSED", run_pytest(tmp_path, "-m", "fast")) == ["test_plain", "test_chosen"]
    assert names("PASSED", run_pytest(tmp_path, "-m", "not fast")) == ["test_with_a_server", "test_slow"]


def test_the_printed_seed_repeats_a_random_order(tmp_path: Path) -> None:
    """An xdist worker uses the seed that was printed, and loses no test."""
    written = [f"test_{number:02}" for number in range(30)]
    (tmp_path / "test_a.py").write_text("".join(f"def {name}(): ...\n" for name in written))
    output = run_pytest(tmp_path, "--order=random", "-n1")
    shuffled = names("PASSED", output)
    assert sorted(shuffled) == written != shuffled
    seed = re.search(r"ORDER=(\d+)", output)[1]
    assert names("PASSED", run_pytest(tmp_path, f"--order={seed}")) == shuffled


def test_the_order_of_trios_tasks_follows_the_seed(tmp_path: Path) -> None:
    """Two plain runs agree, and `--order` gives another order."""
    (tmp_path / "test_a.py").write_text(TASKS)
    first, second, seeded = (names("RAN", run_pytest(tmp_path, *options)) for options in ((), (), ("--order=1",)))
    assert first == second != seeded


def test_only_listed_skips_are_accepted(tmp_path: Path) -> None:
    """Under xdist, a skip fails if its test or its message is not listed, and so does a skipped module."""
    (tmp_path / "test_a.py").write_text(SKIPPED)
    (tmp_path / "test_b.py").write_text("import pytest\npytest.importorskip('no_such_module')\n")
    (tmp_path / "skips.toml").write_text('[[skip]]\ntests = ["test_a.py::test_listed"]\nmessage = "hours"\nwhy = ""\n')
    output = run_pytest(tmp_path, "--expected-skips=skips.toml", "-n1")
    assert names("FAILED", output) == ["test_listed_for_another_reason"]
    assert sorted(names("ERROR", output)) == ["test_b.py", "test_unlisted"]
    assert "1 skipped" in output

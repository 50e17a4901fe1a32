"""The command, on a repository of three tiny suites with real runs of pytest and make."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.suites.__main__ import main
from tests.suites.definitions import read_definitions
from tests.suites.record import read_record

pytestmark = pytest.mark.slow
CHECKOUT = Path(__file__).parents[2]
SUITES = """
release = "release"
ci = { limit_seconds = 1200, install_seconds = 0, test_seconds = 100, other_seconds = 0 }
parts = { product = ["product.txt"] }
[suites.a]
core = true
tests = ["checks/a"]
seconds = 100
full_seconds = 1
[suites.b]
tests = ["checks"]
covers = ["b.txt"]
exercises = ["@product"]
setup = ["tool"]
seconds = 500
full_seconds = 1
[suites.c]
commands = ["sh c.sh"]
covers = ["c.sh"]
exercises = ["@product"]
full_seconds = 1
"""
MAKEFILE = f"""
test:
\t{sys.executable} -m pytest -m "fast and not medium" $(ARGS)
check tool:
\techo $@ >>ran; test ! -e $@-is-broken
"""
TESTS = """
import os, pathlib, pytest

def note(text):
    with open("ran", "a") as file:
        print(text + os.environ["RINGSTEAD_FULL_SIZE"], file=file)

@pytest.mark.medium  # `make test` alone leaves it out, and CI must not
def test_fast(): note("{name}-fast")

@pytest.mark.slow
def test_slow():
    note("{name}-slow")
    {body}
"""
Run = Callable[[str], tuple[int, str]]


def write_tests(name: str, body: str = "") -> None:
    Path(f"checks/{name}").mkdir(parents=True, exist_ok=True)
    Path(f"checks/{name}/test_{name}.py").write_text(TESTS.format(name=name, body=body))


def edit_suites(old: str, new: str) -> None:
    Path(".ci/suites.toml").write_text(SUITES.replace(old, new))


def ran() -> list[str]:
    """What ran since the last call."""
    words = sorted(Path("ran").read_text().split())
    Path("ran").write_text("")
    return words


def git(*words: str) -> str:
    command = ["git", "-c", "user.name=A", "-c", "user.email=a@example.com", *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def age_of(name: str, output: str) -> list[str]:
    """Return the commit, the commits since and the state from a suite's row of the passes at full size."""
    rows = [line.split() for line in output.partition("passed at full size")[2].splitlines()]
    return next(row[2:] for row in rows if row[:1] == [name])


def recorded() -> list[str]:
    return [f"{name}.{size}" for name, size in read_record()]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Runs the command in a new repository, in one process unless told otherwise. Returns exit code and output."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(CHECKOUT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in ("PYTEST_ADDOPTS", "MAKEFLAGS"):
        monkeypatch.delenv(name, raising=False)
    Path(".ci").mkdir()
    shutil.copy(CHECKOUT / ".ci/offline", ".ci")
    plugins = "-ptests.support.selection -ptests.support.skips -pxdist.plugin"
    for name, text in {
        ".ci/suites.toml": SUITES,
        ".ci/expected-skips.toml": '[[skip]]\ntests = ["checks/"]\nmessage = "listed"\nwhy = ""\n',
        ".gitignore": "__pycache__\n",
        "pytest.ini": f"[pytest]\naddopts = {plugins}\nmarkers =\n  slow\n  medium\n  fast\n",
        "Makefile": MAKEFILE,
        "b.txt": "",
        "c.sh": "echo c >>ran",
        "ran": "",
    }.items():
        Path(name).write_text(text)
    write_tests("a")
    write_tests("b")
    script = (
        "git init -q && git add . && git -c user.name=A -c user.email=a@example.com commit -qm A && git tag release"
    )
    subprocess.run(script, shell=True, check=True)

    def run(line: str) -> tuple[int, str]:
        code = main(["--jobs=0", *line.split()])
        return code, "".join(reversed(capfd.readouterr()))

    return run


def test_a_run_goes_on_after_a_failure_and_resumes(run: Run) -> None:
    """Suites that share xdist's workers are judged apart, and the next run repeats only the failed one."""
    write_tests("b", "assert False")
    code, output = run("--jobs=2 all")
    assert (code, output.splitlines()[-1], recorded()) == (1, "3 passed, 1 failed, 0 skipped", ["a.usual"])
    assert ran() == ["a-fast", "a-slow", "b-fast", "b-slow", "tool"]
    write_tests("b")
    assert (run("all")[0], ran(), recorded()) == (0, ["b-fast", "b-slow", "tool"], ["a.usual", "b.usual"])
    assert (run("all")[0], ran()) == (0, [])


def test_the_full_size_goes_on_after_a_failed_setup(run: Run) -> None:
    """Its passes count for the usual size, and `--since now` ignores them."""
    Path("tool-is-broken").touch()
    code, output = run("all --size full")
    assert (code, ran(), recorded()) == (1, ["a-fast1", "a-slow1", "c", "tool"], ["a.full", "c.full"])
    assert "setup: make tool" in output
    assert (run("all")[0], ran()) == (1, ["tool"])
    assert (run("all --since now")[0], ran()) == (1, ["a-fast", "a-slow", "tool"])


@pytest.mark.parametrize(
    ("body", "arguments", "code", "said"),
    [
        ("pytest.skip('no program')", "", 1, "This skip is not listed"),
        ("pathlib.Path('b.txt').write_text('new')", "", 0, "not recorded: its files changed during the run"),
        ("", "-- -k fast", 0, "not recorded: with ARGS"),
        ("", "-- -k misspelt", 1, "no test passed"),
        ("os._exit(0)", "", 1, "pytest broke off"),
        ("no Python", "", 1, "SyntaxError"),
        ("pytest.skip('listed')\ndef test_fast(): pytest.skip('listed')", "", 1, "no test passed"),
    ],
)
def test_only_a_whole_pass_is_recorded(run: Run, body: str, arguments: str, code: int, said: str) -> None:
    """The output says why there is no record."""
    write_tests("b", body)
    ended, output = run(f"run b {arguments}")
    assert (ended, said in output, recorded()) == (code, True, []), output


def test_the_failure_of_a_crashed_worker_shows_its_signal_and_traceback(run: Run) -> None:
    """Often only the end of the output is kept."""
    write_tests("b", "os.path.exists('crashed') or (open('crashed', 'w'), os.abort())")
    code, output = run("all -- --numprocesses=2")
    failure = output.partition("= FAILURES =")[2]
    assert (code, "with exit code -6" in failure, "in test_slow" in failure) == (1, True, True), output


def test_a_pass_is_recorded_while_later_suites_run(run: Run) -> None:
    """A run that is killed therefore loses only the suites that it had not finished."""
    waiting = "from tests.support.waiting import until; until(pathlib.Path('.ci/passes.toml').exists, 'a pass')"
    write_tests("a", f"{waiting}; os._exit(1)")
    code, output = run("all")
    assert (code, "pytest broke off" in output, recorded()) == (1, True, ["b.usual"])


def test_a_failure_withdraws_a_pass_of_the_same_files(run: Run) -> None:
    """Otherwise a resumed run would leave out the suite that has just failed."""
    Path("c.sh").write_text("test ! -e broken")
    assert (run("run c")[0], recorded()) == (0, ["c.full"])
    Path("broken").touch()
    assert (run("run c")[0], recorded()) == (1, [])


def test_a_suite_that_tests_the_last_commit_gets_no_pass_for_later_edits(run: Run) -> None:
    """It has not seen them."""
    edit_suites("[suites.c]", "[suites.c]\nuses_commit = true")
    Path("c.sh").write_text("true")
    assert (run("run c")[0], recorded()) == (0, [])


def test_ci_runs_each_test_once_and_says_what_it_left_out(run: Run) -> None:
    """An unchanged suite runs if there is time, and its pass includes its tests in `make test`."""
    code, output = run("ci --spent 1200")
    assert (code, ran()) == (0, ["a-fast", "a-slow", "b-fast", "check"])
    assert "left out for lack of time: b\n" in output
    assert "only a full size: c\n" in output
    code, output = run("ci")
    assert (code, ran()) == (0, ["a-fast", "a-slow", "b-fast", "b-slow", "check", "tool"])
    assert output.splitlines()[-1] == "4 passed, 0 failed, 0 skipped"
    assert [last.passed for last in read_record().values()] == [2, 2]


def test_ci_runs_a_changed_suite_even_after_a_failed_check(run: Run) -> None:
    """It does so however late it is, and fails in the end."""
    Path("b.txt").write_text("new")
    Path("check-is-broken").touch()
    code, output = run("ci --spent 1200")
    assert (code, output.splitlines()[-1], recorded()) == (1, "4 passed, 1 failed, 0 skipped", ["a.usual", "b.usual"])


def test_the_plan_fails_until_a_changed_suite_without_room_has_passed(run: Run) -> None:
    """It names the command, and CI runs nothing until then."""
    edit_suites("seconds = 500", "seconds = 5000")
    Path("b.txt").write_text("new")
    code, output = run("plan")
    assert (code, 'make suite NAME="b"' in output) == (1, True)
    assert (run("ci")[0], ran()) == (2, [])
    assert (run("run b")[0], run("plan")[0]) == (0, 0)


def test_the_full_size_repeats_the_suites_whose_exercised_code_has_changed(run: Run) -> None:
    """Their passes still count for the usual size."""
    run("all --size full")
    ran()
    assert (run("all --size full")[0], ran()) == (0, [])
    Path("product.txt").write_text("new")
    assert (run("all")[0], ran()) == (0, [])
    assert (run("all --size full")[0], ran()) == (0, ["b-fast1", "b-slow1", "c", "tool"])


def test_a_change_of_exercised_code_during_a_run_voids_only_the_full_size(run: Run) -> None:
    """A pass at the usual size says nothing about that code."""
    write_tests("b", "pathlib.Path('product.txt').write_text('size' + os.environ['RINGSTEAD_FULL_SIZE'])")
    assert (run("run b --size full")[0], recorded()) == (0, [])
    assert (run("run b")[0], recorded()) == (0, ["b.usual"])


def test_ci_prints_the_age_of_a_full_pass_and_demands_no_new_one(run: Run) -> None:
    """It gives the commit of the pass, the number of later commits, and whether the suite's files have changed."""
    commit = git("rev-parse", "--short=12", "HEAD")
    run("run c")
    assert age_of("c", run("plan")[1]) == [commit, "0", "unchanged"]
    Path("product.txt").write_text("new")
    git("add", "product.txt")
    git("commit", "--message=B")
    for command in ("plan", "ci"):
        code, output = run(command)
        assert (code, age_of("c", output)) == (0, [commit, "1", "changed"])
        assert "Without a pass at full size: a b\n" in output


@pytest.mark.parametrize(("key", "shown"), [("", "unknown"), ('commit = "0123456789ab", ', "0123456789ab")])
def test_a_pass_without_a_known_commit_has_no_age(run: Run, key: str, shown: str) -> None:
    """An old line names no commit, and a rebase can leave one that no clone has."""
    line = f'c.full = {{ date = 2027-01-01T00:00:00Z, {key}digest = "x", seconds = 1, passed = 1, skipped = 0 }}\n'
    Path(".ci/passes.toml").write_text(line)
    code, output = run("plan")
    assert (code, age_of("c", output)) == (0, [shown, "unknown", "changed"])


def test_a_run_keeps_the_pass_of_another_that_ended_meanwhile(run: Run) -> None:
    """Several runs can share a checkout."""
    Path("c.sh").write_text(f"{sys.executable} -m tests.suites --jobs=0 run a")
    assert (run("run c")[0], recorded()) == (0, ["a.usual", "c.full"])


def test_recorded_times_become_stated_times(run: Run) -> None:
    """They are multiplied for CI's machine, and rounded up."""
    line = 'b.usual = { date = 2027-01-01T00:00:00Z, digest = "", seconds = 101, passed = 1, skipped = 0 }\n'
    Path(".ci/passes.toml").write_text(line)
    assert run("times --factor 1.7") == (0, "b, usual size: 500 -> 180 s\n")
    assert read_definitions().suites["b"].seconds == 180


def test_an_unknown_suite_is_refused_in_one_line(run: Run) -> None:
    """Nothing runs, not even the suites that exist."""
    assert (run("run a d"), ran()) == ((2, "there is no suite 'd'; `make plan` lists them\n"), [])

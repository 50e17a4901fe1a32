"""The project's own suites' file names every test and covers all source code."""

from __future__ import annotations

import re
from collections import Counter
from contextlib import chdir
from pathlib import Path

import pytest

from tests.suites.definitions import (
    SUITES_FILE,
    Size,
    SuitesError,
    contains,
    is_test_file,
    read_definitions,
    with_seconds,
)
from tests.suites.digests import digests, digests_of, working_files
from tests.suites.plan import room_seconds
from tests.suites.record import RECORD_FILE

ROOT = Path(__file__).parents[2]
DEFINITIONS = read_definitions(ROOT / SUITES_FILE)
SUITES = list(DEFINITIONS.suites.values())
PRODUCT = ("proxy", "replicator", "ring", "ringstead", "ringstead_common", "scheduler", "storage_node")
PACKAGES = (*PRODUCT, "bench", "old_imports", "packaging")


@pytest.fixture(scope="module")
def files() -> list[str]:
    with chdir(ROOT):
        return working_files()


def test_each_test_file_is_in_one_suite(files: list[str]) -> None:
    """Some suite names it, and no two suites name the same path."""
    assert [file for file in files if is_test_file(file) and not DEFINITIONS.owner_of(file)] == []
    assert [path for path, count in Counter(p for suite in SUITES for p in suite.tests).items() if count > 1] == []


def test_each_suite_has_test_files_or_commands(files: list[str]) -> None:
    """No suite has both, and none has lost all its files to more specific ones."""
    owners = {owner.name for file in filter(is_test_file, files) if (owner := DEFINITIONS.owner_of(file))}
    assert [suite.name for suite in SUITES if (suite.name in owners) == bool(suite.commands)] == []


def test_each_named_path_exists() -> None:
    """A file that moves does not silently leave its suite."""
    paths = {path for suite in SUITES for path in (*suite.tests, *suite.covers, *suite.exercises)}
    assert [path for path in paths if not any(ROOT.glob(path))] == []


def test_each_setup_is_a_make_target() -> None:
    """A misspelt setup would otherwise show only hours into `make long`."""
    makefile = (ROOT / "Makefile").read_text()
    targets = {name for names in re.findall(r"^(\w[^:=\n]*):", makefile, re.MULTILINE) for name in names.split()}
    assert {target for suite in SUITES for target in suite.setup_at(Size.FULL)} - targets == set()


def test_all_source_code_is_covered_at_the_usual_size(files: list[str]) -> None:
    """A change to any source file makes CI choose some suite."""
    covered = {path for suite in SUITES if suite.smallest_size is Size.USUAL for path in suite.covers}
    sources = [file for file in files if file.partition("/")[0] in PACKAGES and not file.endswith((".md", "py.typed"))]
    assert [file for file in sources if not any(contains(path, file) for path in covered)] == []


@pytest.mark.medium
def test_each_suite_covers_source_of_the_product(files: list[str]) -> None:
    """No pass at full size outlives a change of every source file."""
    before = dict.fromkeys(files, "old")
    sources = [file for file in files if file.partition("/")[0] in PRODUCT and file.endswith(".py")]
    after = before | dict.fromkeys(sources, "new")
    old = digests(DEFINITIONS, before)
    new = digests(DEFINITIONS, after)
    assert [name for name in old if old[name].full == new[name].full] == []


@pytest.mark.parametrize(
    ("name", "folder"),
    [
        ("failover", "scheduler/libvirt/ring_disks"),
        ("failover", "ringstead/node/controllers"),
        ("three-nodes", "storage_node/wire"),
        ("faults", "storage_node/device"),
        ("ring-disks", "scheduler/libvirt/agent"),
        ("node-changes", "ringstead/node"),
        ("seeds", "replicator"),
    ],
)
def test_a_full_pass_expires_with_the_code_behind_its_promise(name: str, folder: str) -> None:
    """A change there demands no more of CI, which compares only the digests for the usual size."""
    suite = DEFINITIONS.suites[name]
    before = digests_of(DEFINITIONS, suite, {})
    after = digests_of(DEFINITIONS, suite, {f"{folder}/__init__.py": "new"})
    assert after.full != before.full
    assert after.usual == before.usual


def test_the_record_of_passes_changes_no_suite() -> None:
    """Otherwise a run that records its pass would void those of the runs beside it."""
    assert digests(DEFINITIONS, {str(RECORD_FILE): "new"}) == digests(DEFINITIONS, {})


def test_a_misspelt_part_is_refused(tmp_path: Path) -> None:
    """As a path it would match no file, and the pass would never expire."""
    file = tmp_path / "suites.toml"
    file.write_text((ROOT / SUITES_FILE).read_text().replace('"@cloud"', '"@clout"'))
    with pytest.raises(SuitesError, match="define the part @clout"):
        read_definitions(file)


def test_suites_without_a_usual_size_hide_no_usual_test(files: list[str]) -> None:
    """CI never runs such a suite, so each of its files is marked `full_size_only` as a whole. `LAB_MARKS` has that."""
    owners = {file: DEFINITIONS.owner_of(file) for file in filter(is_test_file, files)}
    long_only = [file for file, owner in owners.items() if owner and owner.smallest_size is Size.FULL]
    mark = re.compile(r"^pytestmark = (.*|\[(\n .*)*)(full_size_only|LAB_MARKS)", re.MULTILINE)
    assert [file for file in long_only if not mark.search((ROOT / file).read_text())] == []


def test_the_core_fits_into_ci() -> None:
    """It always runs, so no plan can make up for a core that is too long."""
    assert room_seconds(DEFINITIONS) > 0


def test_a_stated_time_is_replaced_in_place() -> None:
    """Only that suite's time at that size changes."""
    text = "[suites.a]\nfull_seconds = 1\n\n[suites.ab]\ntests = [\n]\nseconds = 2 # why\nfull_seconds = 3\n"
    assert with_seconds(text, "ab", Size.USUAL, 9) == text.replace("2", "9")
    assert with_seconds(text, "a", Size.FULL, 9) == text.replace("1", "9")
    assert with_seconds(text, "a", Size.USUAL, 9) == text

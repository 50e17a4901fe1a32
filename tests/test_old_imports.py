"""Import paths of earlier versions."""

import ast
import importlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from old_imports.respelled import RESPELLED
from old_imports.table import MOVED, RENAMED
from tests.support.releases import FIRST_RELEASE, SECOND_RELEASE, source_of

PACKAGES = ("proxy", "replicator", "ring", "ringstead", "scheduler", "storage_node")


def definitions_in(source: Path) -> Iterator[tuple[str, str]]:
    """Yield the module and name of each public function and class in a release's source. Migrations are scripts."""
    for file in sorted(file for package in PACKAGES for file in (source / package).rglob("*.py")):
        module = ".".join(file.relative_to(source).with_suffix("").parts).removesuffix(".__init__")
        if "._" in module or ".migrations." in module:
            continue
        for node in ast.parse(file.read_text()).body:
            is_definition = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
            if is_definition and not node.name.startswith("_"):
                yield module, node.name


@pytest.mark.slow
@pytest.mark.parametrize("release", [FIRST_RELEASE, SECOND_RELEASE])
def test_each_definition_of_a_release_stays_importable(release: str, tmp_path: Path) -> None:
    """That includes what a decorator turns into another object, such as a click command, which `importable.json` lacks."""
    defined = list(definitions_in(source_of(release, tmp_path / "source")))
    assert defined
    assert [f"{module}.{name}" for module, name in defined if not hasattr(importlib.import_module(module), name)] == []


def test_each_old_path_gives_the_module_where_it_is_now() -> None:
    """The very same module, so that its classes are one class by either path."""
    for old, new in MOVED.items():
        assert importlib.import_module(old) is importlib.import_module(new), old


def test_each_old_name_gives_what_does_the_same_now() -> None:
    """Classes that were replaced, by the old paths of their modules; other names are still not there."""
    for old, new in MOVED.items():
        for name, place in RENAMED.get(new, {}).items():
            module, _, now = place.rpartition(".")
            assert getattr(importlib.import_module(old), name) is getattr(importlib.import_module(module), now)
            assert not hasattr(importlib.import_module(old), "never_there")


def test_old_spellings_are_listed_under_present_paths() -> None:
    """A row under a module's old path would never be applied."""
    assert [name for name in RESPELLED if importlib.import_module(name).__name__ != name] == []


@pytest.mark.medium
def test_old_spellings_work_in_a_module_that_has_not_moved() -> None:
    """Members and keywords alike, in a process that uses no old path."""
    script = """if True:
        from replicator.comparing.container_watch import ContainerWatch, due_parts
        assert ContainerWatch.look is ContainerWatch.poll
        assert due_parts(looked_s=1, now_s=2, again_s=8) == due_parts(1, 2, 8)"""
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.medium
@pytest.mark.parametrize(
    "statement",
    [
        "import storage_node.codec; storage_node.codec.SINCE",
        "from proxy import known; known.remember",
        "from scheduler.xen.simulator.run import Settings, run",
        "from storage_node.device import Device",
        "from proxy.containers import ContainerStore; ContainerStore.__init__",
    ],
)
def test_old_paths_work_in_a_new_process(statement: str) -> None:
    """Whatever is imported first, in each form of the statement."""
    subprocess.run([sys.executable, "-c", statement], check=True)

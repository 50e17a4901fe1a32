"""Invariant tested: a binary is used only if it was built from the source beside it. Without one, Python runs."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from storage_node.native import extensions

needs_compiler = pytest.mark.skipif(extensions.status() != "compiled", reason=f"request path: {extensions.status()}")
NOT_BUILT = "Python (the C extensions are not built)"


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """The folder of extensions.py in a copy of the sources."""
    for source in (
        Path(extensions.__file__).resolve(),
        extensions.HEADER,
        *map(extensions.source_path, extensions.NAMES),
    ):
        copy = tmp_path / source.relative_to(extensions.ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)
    return tmp_path / "storage_node/native"


def python(folder: Path, *words: str, **variables: str) -> str:
    environment = os.environ | {extensions.DISABLE_VARIABLE: "", "CFLAGS": "-O0 -Wall -Wextra -Werror"} | variables
    done = subprocess.run(
        [sys.executable, *words], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    return (done.stdout + done.stderr).strip()


def status(tree: Path) -> str:
    return python(tree, "-c", "import extensions; print(extensions.status())")


@needs_compiler
@pytest.mark.slow
def test_a_stale_or_broken_binary_is_not_used(tree: Path, tmp_path: Path) -> None:
    """The sources compile without warnings. After a change Python runs, until the next build replaces the binary."""
    assert python(tree, "extensions.py") == ""
    assert status(tree) == "compiled"
    source = tmp_path / "proxy/http/_head.c"
    source.write_text(source.read_text() + "\n")
    assert status(tree) == f"partly {NOT_BUILT}"
    assert python(tree, "extensions.py") == ""
    assert status(tree) == "compiled"
    (binary,) = source.parent.glob("_head.*.so")
    binary.write_text("for another system")
    assert status(tree).startswith("partly Python (cannot load proxy.http._head")
    (tree / "extension.h").write_text("")
    assert status(tree) == NOT_BUILT


def test_without_a_compiler(tree: Path) -> None:
    """The build says that Python will run."""
    assert "Python version will run" in python(tree, "extensions.py", CC="/nonexistent/cc")
    assert status(tree) == NOT_BUILT


def test_the_variable_forces_python() -> None:
    """`ringstead version --verbose` says so."""
    said = python(extensions.ROOT, "-m", "ringstead", "version", "--verbose", RINGSTEAD_NO_EXTENSIONS="1")
    assert said.splitlines()[1:] == ["request path: Python (RINGSTEAD_NO_EXTENSIONS is set)"]

"""What a user gets who installs the wheel, beside other projects whose packages have the same names as ours."""

import os
import subprocess
import sys
import sysconfig
from pathlib import Path
from zipfile import ZipFile

import pytest

from storage_node.native import extensions

pytestmark = pytest.mark.slow
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet")
CHECKOUT = Path(__file__).parents[1]
SAME_NAMES = ("ring", "proxy", "scheduler")
"""Top-level packages of other projects on PyPI: ring, proxy.py, scheduler."""


def build_wheel(folder: Path, **variables: str) -> Path:
    build = [*PIP, "wheel", str(CHECKOUT), "--no-deps", "--no-build-isolation", "--wheel-dir", str(folder)]
    subprocess.run(build, check=True, capture_output=True, env=os.environ | variables)
    (built,) = folder.glob("*.whl")
    return built


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture
def python(wheel: Path, tmp_path: Path) -> Path:
    """The interpreter of a new environment in which the wheel is installed, with the dependencies of this one."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(tmp_path / "venv")], check=True)
    python = tmp_path / "venv" / "bin" / "python"
    install = ["install", "--no-deps", "--no-index", "--no-compile", str(wheel)]
    subprocess.run([*PIP, "--python", str(python), *install], check=True)
    (site_packages(python) / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return python


def site_packages(python: Path) -> Path:
    """Where an environment has its packages."""
    return next((python.parents[1] / "lib").glob("python3*/site-packages"))


def run(python: Path, *arguments: str) -> str:
    """What the environment's interpreter prints."""
    done = subprocess.run([python, *arguments], capture_output=True, text=True, cwd=python.parent, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_scripts_import_our_packages_from_the_wheel(python: Path) -> None:
    """`import ring` finds ours where no other project provides it."""
    folder = site_packages(python) / "ringstead_packages"
    assert run(python, "-c", "import ring.topology; print(ring.__file__)") == str(folder / "ring" / "__init__.py")


def test_a_wheel_without_a_compiler(tmp_path: Path) -> None:
    """It is pure Python, and takes no binary from the checkout."""
    built = build_wheel(tmp_path, CC="/nonexistent/cc")
    assert built.name.endswith("py3-none-any.whl")
    with ZipFile(built) as archive:
        assert not [name for name in archive.namelist() if name.endswith(".so")]


def test_other_projects_with_the_same_names(python: Path) -> None:
    """Packages of the same names stay whole and are what scripts import; the command runs with its own."""
    others = [site_packages(python) / name / "__init__.py" for name in SAME_NAMES]
    assert not any(path.exists() for path in others), "the wheel installs a name that belongs to another project, too"
    for path in others:
        path.parent.mkdir()
        path.write_text("owner = 'another project'\n")
    names = ", ".join(SAME_NAMES)
    assert run(python, "-c", f"import {names}; print(ring.owner, proxy.owner)") == "another project another project"
    assert 'service = "proxy"' in run(python, "-m", "ringstead", "config", "show", "proxy")
    command = str(python.with_name("ringstead"))
    assert "rebalance" in run(python, command, "ring", "--help")
    if extensions.status() == "compiled":
        assert run(python, command, "version", "--verbose").endswith("request path: compiled")

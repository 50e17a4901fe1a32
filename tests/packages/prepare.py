"""Builds and installs Ringstead in every supported way, for test_installed.py. Needs root, Debian's mirror and PyPI.

    python tests/packages/prepare.py FOLDER [--only container|pip|wheel] [--python PYTHON]...

FOLDER/base is a Debian root, made by debootstrap unless it is there. The Containerfile's steps run in copies of it, so
no container engine or image registry is needed. The wheel, the sdist and the git URL (of HEAD) are installed by `nobody`,
with the given interpreters in turn.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def run(*words: object, **options) -> None:
    print("+", *words, flush=True)
    subprocess.run([str(word) for word in words], check=True, **options)


def instructions() -> list[list[str]]:
    """Verb and argument of each line of the Containerfile."""
    text = (CHECKOUT / "packaging/container/Containerfile").read_text().replace("\\\n", "")
    return [line.split(maxsplit=1) for line in text.splitlines() if line and not line.startswith("#")]


def build_image(folder: Path) -> None:
    """Leaves FOLDER/build, which has the .deb, and FOLDER/image."""
    if not (folder / "base").exists():
        run("debootstrap", "--variant=minbase", "bookworm", folder / "base")
    for verb, argument in instructions():
        if verb == "FROM":
            root = folder / (argument.partition(" AS ")[2] or "image")
            shutil.rmtree(root, ignore_errors=True)
            run("cp", "-a", folder / "base", root)
            for name in ("etc/resolv.conf", "etc/hosts"):  # as an engine does
                (root / name).unlink(missing_ok=True)
                shutil.copy(f"/{name}", root / name)
            shutil.copy(ssl.get_default_verify_paths().cafile, root / "tmp/ca.pem")
        elif verb == "COPY":
            copy(root, *argument.split())
        elif verb == "RUN":
            if mount := re.match(r"--mount=type=bind,from=(\w+),source=/(\S+),target=/(\S+)", argument):
                shutil.copytree(folder / mount[1] / mount[2], root / mount[3])
            environment = {"PATH": PATH, "PIP_CERT": "/tmp/ca.pem", "DEBIAN_FRONTEND": "noninteractive"}
            environment["NODE_EXTRA_CA_CERTS"] = environment["PIP_CERT"]
            run("chroot", root, "sh", "-c", argument[mount.end() if mount else 0 :], env=environment)
        else:
            assert verb in ("ENV", "USER", "WORKDIR", "VOLUME", "EXPOSE", "ENTRYPOINT", "CMD"), verb
    tools = "apt-get update && apt-get install -y --no-install-recommends systemd logrotate"  # for the test of the .deb
    run("chroot", root, "sh", "-c", tools, env=environment)


def copy(root: Path, source: str, target: str) -> None:
    sources, inside = [CHECKOUT / source], root / target.lstrip("/")
    if source == ".":
        allowed = re.findall(r"^!(.*)", (CHECKOUT / ".dockerignore").read_text(), re.MULTILINE)
        sources = [path for pattern in allowed for path in CHECKOUT.glob(pattern)]
        inside.mkdir()
    run("cp", "-a", *sources, inside)


def install_with_pip(folder: Path, pythons: list[str], names: list[str]) -> None:
    """Leaves a virtual environment FOLDER/home/NAME for each of the names: wheel, sdist or git."""
    home = folder / "home"
    shutil.rmtree(home, ignore_errors=True)
    run(
        "git", "clone", "--quiet", CHECKOUT.as_uri(), home / "clone"
    )  # not shallow: pip would fetch from it without end
    run(sys.executable, "-m", "hatchling", "build", "-d", home, cwd=home / "clone")
    run("chown", "-R", "nobody:", home)
    sources = {"wheel": next(home.glob("*.whl")), "sdist": next(home.glob("*.gz")), "git": f"git+file://{home}/clone"}
    user = {
        "user": "nobody",
        "group": "nogroup",
        "extra_groups": [],
        "env": os.environ | {"HOME": str(home), "PATH": PATH},
    }
    for name, python in zip(names, itertools.cycle(pythons)):
        run(python, "-m", "venv", name, cwd=home, **user)
        run(home / name / "bin/pip", "install", "--quiet", "--no-compile", sources[name], cwd=home, **user)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=lambda text: Path(text).absolute())
    parser.add_argument("--only", choices=("container", "pip", "wheel"))
    parser.add_argument("--python", action="append")
    asked = parser.parse_args()
    asked.folder.mkdir(parents=True, exist_ok=True)
    if asked.only in (None, "container"):
        build_image(asked.folder)
    if asked.only != "container":
        names = ["wheel"] if asked.only == "wheel" else ["wheel", "sdist", "git"]
        install_with_pip(asked.folder, asked.python or ["/usr/bin/python3"], names)

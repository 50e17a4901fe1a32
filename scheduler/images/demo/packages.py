"""Debian packages, unpacked into a folder, and their programs run from there.

Problem: building a bootable disk takes a boot loader's tools, mtools and e2fsprogs. Installing them needs root, and
installing GRUB can change how the machine itself boots.

Idea: `apt-get download` fetches packages and checks them against the archive's signed index, and `dpkg-deb` unpacks
them. Neither needs root, and no package script runs. A program then runs with the loader and libraries beside it.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scheduler.errors import SchedulerError

MERGED: Final = ("bin", "sbin", "lib", "lib64")
"""Top-level folders that are links into /usr. Packages name their files either way."""
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"
LOADER: Final = f"{LIBRARIES}/ld-linux-x86-64.so.2"
KEYRING: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
_FOLLOWED: Final = re.compile(
    r"^ [ |](?:Pre)?Depends: ((?:lib|zlib|linux-image-|linux-modules-|linux-binary-)\S+)$", re.MULTILINE
)
"""Only libraries and the kernel are followed. Other dependencies serve package scripts, or programs that are not used."""


class BuildError(SchedulerError):
    """The machine's: it lacks a program or a package, or a tool has failed."""


def run(*command: str | Path, cwd: Path | None = None, given: bytes = b"") -> bytes:
    """Run a program and return its output. Raises `BuildError` with the last line of its errors."""
    done = subprocess.run(
        command, cwd=cwd, input=given, capture_output=True, env=os.environ | {"LC_ALL": "C"}, check=False
    )
    if done.returncode:
        name = Path(command[3] if command[1] == "--library-path" else command[0]).name
        lines = done.stderr.decode(errors="replace").strip().splitlines() or [f"exit code {done.returncode}"]
        raise BuildError(f"{name} failed: {lines[-1]}")
    return done.stdout


def other_release(codename: str, folder: Path) -> list[str]:
    """Return options that make apt use another Debian release from this machine's mirrors, with its index in an empty
    folder.
    """
    listing = run("apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)", "Identifier: Packages").decode()
    mirrors = dict(line.rsplit(" ", 1) for line in listing.splitlines())
    if "Debian" not in mirrors:
        raise BuildError("apt knows no mirror of Debian; run `sudo apt-get update` and try again")
    suites = {"Debian": codename, "Debian-Security": f"{codename}-security"}
    lines = [
        f"deb [signed-by={KEYRING}] {mirrors[label]} {suites[label]} main\n" for label in suites if label in mirrors
    ]
    (folder / "lists/partial").mkdir(parents=True)
    (folder / "sources.list").write_text("".join(lines))
    options = [
        *(
            f"-oDir::Etc::SourceList={folder}/sources.list",
            f"-oDir::State::Lists={folder}/lists",
            f"-oDir::Cache={folder}",
        ),
        *(f"-oDir::{name}={os.devnull}" for name in ("Etc::SourceParts", "State::Status")),
    ]
    # The machine's hooks would act on its own state.
    (folder / "apt.conf").write_text("#clear APT::Update;\n#clear Acquire::IndexTargets::deb::DEP-11;\n")
    run("apt-get", "update", "-qq", "--error-on=any", "-c", folder / "apt.conf", *options)
    return options


def dependency(apt: Sequence[str], package: str, pattern: str) -> str:
    """Find the dependency of a Debian package that matches `pattern`, and return the pattern's group.

    `apt` are the options that select a release.
    """
    dependencies = run("apt-cache", "depends", "--important", *apt, package).decode()
    found = re.search(f"Depends: {pattern}", dependencies)
    if found is None:
        raise BuildError(f"apt does not know the package {package}; run `sudo apt-get update` and try again")
    return found[1]


def with_libraries(packages: Iterable[str], apt: Sequence[str] = ()) -> list[str]:
    """The packages, and the libraries and kernels that they depend on."""
    found: set[str] = set()
    new = set(packages)
    while new:
        found |= new
        new = set(_FOLLOWED.findall(run("apt-cache", "depends", "--important", *apt, *sorted(new)).decode())) - found
    return sorted(found)


def download(packages: Sequence[str], folder: Path, apt: Sequence[str] = ()) -> list[Path]:
    """Fetch the packages and their libraries into a folder. `apt` has options from `other_release`."""
    try:
        run("apt-get", "download", "-qq", "-oAcquire::Retries=3", *apt, *with_libraries(packages, apt), cwd=folder)
    except BuildError as error:
        raise BuildError(f"{error}; run `sudo apt-get update` and try again") from None
    return sorted(folder.glob("*.deb"))


def make_root(folder: Path) -> None:
    """Make an empty root folder with a merged /usr."""
    for name in MERGED:
        (folder / "usr" / name).mkdir(parents=True)
        (folder / name).symlink_to(f"usr/{name}")


@dataclass(frozen=True, slots=True)
class Unpacked:
    root: Path

    @classmethod
    def of(cls, archives: Iterable[Path], root: Path) -> Unpacked:
        make_root(root)
        for archive in archives:
            content = run("dpkg-deb", "--fsys-tarfile", archive)
            run(
                "tar",
                "-x",
                "--keep-directory-symlink",
                "--exclude=./usr/share/doc",
                "--exclude=./usr/share/locale",
                cwd=root,
                given=content,
            )
        # An absolute link would lead to this machine's program instead of the package's.
        for link in (*root.glob("usr/bin/*"), *root.glob("usr/sbin/*")):
            if link.is_symlink() and (target := link.readlink()).is_absolute():
                link.unlink()
                link.symlink_to(Path("../..", target.relative_to("/")))
        return cls(root)

    def program(self, name: str) -> Path:
        found = shutil.which(name, path=f"{self.root}/usr/bin:{self.root}/usr/sbin")
        if found is None:
            raise BuildError(
                f"the packages have no program {name} that can run in {self.root}; set TMPDIR to another folder"
            )
        return Path(found)

    def run(self, name: str, *arguments: str | Path, cwd: Path | None = None, given: bytes = b"") -> bytes:
        """Run a dynamically linked program of the packages."""
        return run(*self._loader, self.program(name), *arguments, cwd=cwd, given=given)

    def libraries(self, file: Path) -> list[Path]:
        """The shared libraries that a program needs, without the loader."""
        listing = run(*self._loader, "--list", file).decode()
        return [Path(path) for path in re.findall(r"^\s*lib\S+ => (.+) \(0x", listing, re.MULTILINE)]

    @property
    def _loader(self) -> tuple[str | Path, ...]:
        return (self.root / LOADER, "--library-path", self.root / LIBRARIES)

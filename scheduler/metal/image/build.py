"""Builds all that machines boot and install. The files fit every cluster.

    python -m scheduler.metal.image.build FOLDER [PACKAGE]

Problem: a build can be interrupted, and its folder may have the files of an earlier one.

Idea: all is made in a scratch folder of the cache, and then moved. The next build removes what an interrupted one left.

Invariants:
- The files appear only when all are complete.
- The old manifest goes first, and the new one comes last. So a manifest never describes a mix of two builds.
- A lock on the cache lets one build run at a time.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from scheduler.images.demo import build as demo
from scheduler.images.demo.packages import BuildError, run
from scheduler.metal.image import debian, grub, manifest
from scheduler.metal.image.manifest import File, Manifest
from scheduler.metal.image.ramdisk import KERNEL_OPTIONS, write_ramdisk
from scheduler.metal.image.system import write_system
from scheduler.metal.installer.orders import SYSTEM_BYTES

CACHE: Final = Path("/var/cache/ringstead-installer")
"""It has Debian, about 1.1 GB, and may be deleted. A build needs 2 GB more there."""
_PACKAGE_BUILDER: Final = Path(__file__).parents[3] / "packaging/deb/build"


def build(folder: Path, package: Path | None, report: Callable[[str], None], codename: str = "") -> Manifest:
    """Build the installer's files and the node's system into `folder`, and return their manifest. Raises BuildError.

    `package` is our Debian package; None builds it from this checkout. `report` is told each step.
    """
    _check_machine(package)
    umask = os.umask(0o022)
    try:
        CACHE.mkdir(mode=0o700, parents=True, exist_ok=True)  # it has set-uid programs, which get no updates
        with (CACHE / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for interrupted in CACHE.glob("scratch-*"):
                run("rm", "-rf", "--one-file-system", interrupted)
            with tempfile.TemporaryDirectory(prefix="scratch-", dir=CACHE) as name:
                made = _assemble(Path(name), package, report, codename)
                _deliver(Path(name, "out"), folder, made)
                return made
    except OSError as error:
        raise BuildError(f"the installer can't be built: {error}") from None
    finally:
        os.umask(umask)


def _check_machine(package: Path | None) -> None:
    """Raise BuildError unless this machine can build the installer: it has the tools and the package, and we are root."""
    demo.check_machine("installer", "build it on such a machine")
    if shutil.which("mmdebstrap") is None:
        raise BuildError("building the installer needs mmdebstrap; run `sudo apt-get install mmdebstrap`")
    if package is not None:
        _version(package)
    elif not _PACKAGE_BUILDER.exists():
        raise BuildError("name Ringstead's Debian package with --package; `packaging/deb/build` makes it in a checkout")
    if os.geteuid() != 0:
        raise BuildError("only root can build the installer; use sudo")


def _version(package: Path) -> str:
    """Return the version of our Debian package. Raises BuildError if the file is something else."""
    show = ("dpkg-deb", "--show", "--showformat=${Package} ${Architecture} ${Version}", package.absolute())
    words = subprocess.run(show, capture_output=True, text=True, errors="replace", check=False).stdout.split()
    if words[:2] != ["ringstead", "amd64"]:
        raise BuildError(f"{package} is not Ringstead's Debian package for amd64; `packaging/deb/build` makes that")
    return words[2]


def _assemble(scratch: Path, package: Path | None, report: Callable[[str], None], codename: str) -> Manifest:
    """Make all files of a build in the folder `out` of `scratch`, and return their manifest."""
    out = scratch / "out"
    out.mkdir()
    if package is None:
        report("building Ringstead's Debian package")
        run(_PACKAGE_BUILDER, scratch)
        (package,) = scratch.glob("*.deb")
    release = debian.prepare(CACHE, scratch, report, codename)
    report("writing the ramdisk and the ISO")
    shutil.copyfile(release.kernel, out / "vmlinuz")
    for name in ("undionly.kpxe", "snponly.efi"):
        shutil.copyfile(release.tools.root / "usr/lib/ipxe" / name, out / name)
    write_ramdisk(release, scratch / "ramdisk", out / "initrd")
    options_at = grub.write_iso(release, scratch, out / "initrd", KERNEL_OPTIONS, out / "installer.iso")
    report("writing the node's system")
    write_system(release, package, scratch, out / "system")
    files = {name: _describe(out / name) for name in manifest.FILES}
    return Manifest(_version(package), files, SYSTEM_BYTES, KERNEL_OPTIONS, options_at)


def _describe(path: Path) -> File:
    """Return a file's size and MD5, for the manifest."""
    with path.open("rb") as file:
        return File(path.stat().st_size, hashlib.file_digest(file, "md5").hexdigest())


def _deliver(source: Path, folder: Path, made: Manifest) -> None:
    """Move a finished build into `folder`. The manifest goes last, so that it never describes a mix of two builds."""
    (source / manifest.NAME).write_text(made.dumps())
    folder.mkdir(parents=True, exist_ok=True)
    names = (*manifest.FILES, manifest.NAME)
    for name in names:
        shutil.move(source / name, folder / f"{name}.partial")
    (folder / manifest.NAME).unlink(missing_ok=True)
    for name in names:
        (folder / f"{name}.partial").replace(folder / name)


if __name__ == "__main__":
    try:
        build(Path(sys.argv[1]), Path(sys.argv[2]) if sys.argv[2:] else None, print)
    except BuildError as error:
        sys.exit(str(error))

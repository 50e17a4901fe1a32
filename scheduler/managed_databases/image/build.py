"""Builds the image of database guests: the demo image's kernel and boot, with PostgreSQL, pgBackRest and our daemon.

It has no SSH server and no shell on its console, and runs no user data. The only way in is the guest agent.
PostgreSQL comes with its contrib extensions and ICU, and without the JIT compiler, which needs 130 MiB of LLVM.

    python -m scheduler.managed_databases.image.build TARGET [MAJOR]
"""

from __future__ import annotations

import re
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from scheduler.images.demo import build as demo
from scheduler.images.demo import packages
from scheduler.images.demo.packages import LIBRARIES, BuildError, Unpacked, run

ENGINE: Final = "postgresql"
MEMORY_MIB: Final = 512
FILES: Final = Path(__file__).with_name("files")
SOURCES: Final = Path(__file__).parents[3]
DAEMON: Final = (
    "scheduler/managed_databases/daemon/**/*.py",
    "scheduler/managed_databases/guest_protocol.py",
    "scheduler/requests/answers/database_contents.py",
)
PACKAGES: Final = ("pgbackrest", "netcat-openbsd", "tzdata", "libc-bin")
PROGRAMS: Final = (
    "qemu-ga",
    "mkfs.ext4",
    "e2fsck",
    "resize2fs",
    "pgbackrest",
    "setpriv",
    "nc.openbsd",
    "locale",
)
ACCOUNT_ID: Final = 70
SPARE_MIB: Final = 64
"""For the kernel, the boot loader and the file system's own tables."""
RELEASES: Final = {"15": "bookworm", "17": "trixie"}
"""Each Debian release has one major version."""
_UNUSED: Final = shutil.ignore_patterns(
    *("llvmjit*", "bitcode", "man", "pgxs", "sepgsql*", "right", "posix"),
    *("test", "asyncio", "email", "http", "xml*", "unittest", "pydoc*", "multiprocessing", "distutils", "lib2to3"),
    *("sitecustomize.py", "_pydecimal.py", "turtle.py", "cp[0-9]*.py", "mac_*.py", "iso*.py", "config-*"),
)


def build(target: Path, report: Callable[[str], None] = lambda step: None, major: str = "") -> str:
    """Writes the image as a qcow2 file, and returns PostgreSQL's version, such as `15.18`. `report` is told each step."""
    demo.check_machine("database image", "build it on such a machine, and import it with --file")
    with tempfile.TemporaryDirectory(prefix="ringstead-database-") as name:
        scratch = Path(name)
        report("downloading Debian's packages")
        apt: list[str] = []
        own = _dependency(apt, "postgresql", r"postgresql-(\d+)")
        if major not in ("", own):
            if major not in RELEASES:
                raise BuildError(f"PostgreSQL {major} can't be built; choose {' or '.join(sorted({own, *RELEASES}))}")
            apt, own = packages.other_release(RELEASES[major], scratch / "apt"), major
        python = _dependency(apt, "python3-minimal", r"(python3\.\d+)-minimal")
        wanted = {*demo.GUEST_PACKAGES, *demo.TOOL_PACKAGES, *PACKAGES} - {"dropbear-bin", "openssh-client"}
        wanted |= {f"postgresql-{own}", f"postgresql-client-{own}", f"{python}-minimal", f"lib{python}-stdlib"}
        archives = packages.download(sorted(wanted), scratch, apt)
        report(f"unpacking {len(archives)} packages")
        tree, root = Unpacked.of(archives, scratch / "packages"), scratch / "root"
        report("writing the disk")
        _fill_root(tree, root)
        _add_postgresql(tree, root)
        _add_daemon(tree, root, python)
        size_mib = sum(path.lstat().st_size + 4096 for path in root.rglob("*")) // demo.MIB + SPARE_MIB
        demo.write_disk(tree, root, target, size_mib * demo.MIB, bytes_per_inode=16384)
        (server,) = scratch.glob(f"postgresql-{own}_*.deb")
        return server.name.split("_")[1].partition("-")[0]


def _dependency(apt: list[str], package: str, pattern: str) -> str:
    found = re.search(f"Depends: {pattern}", run("apt-cache", "depends", "--important", *apt, package).decode())
    if found is None:
        raise BuildError(f"apt does not know the package {package}; run `sudo apt-get update` and try again")
    return found[1]


def _fill_root(tree: Unpacked, root: Path) -> None:
    demo.make_system(tree, root, PROGRAMS)
    (root / "volume").mkdir()
    (root / "etc/passwd").write_text(
        f"root:*:0:0::/root:/bin/false\npostgres:*:{ACCOUNT_ID}:{ACCOUNT_ID}::/:/bin/false\n"
    )
    (root / "etc/group").write_text(f"root:x:0:\npostgres:x:{ACCOUNT_ID}:\n")
    (root / "etc/hosts").symlink_to("../run/hosts")
    shutil.copyfile(FILES / "inittab", root / "etc/inittab")
    for name in ("start", "stop", "ringstead-daemon", "ringstead-guest"):
        shutil.copyfile(FILES / name, root / "usr/sbin" / name).chmod(0o755)


def _add_postgresql(tree: Unpacked, root: Path) -> None:
    for folder in ("usr/lib/postgresql", "usr/share/postgresql", "usr/share/zoneinfo", "usr/lib/locale"):
        shutil.copytree(tree.root / folder, root / folder, ignore=_UNUSED, symlinks=True)
    for pattern in ("*/bin/*", "*/lib/*.so"):
        for file in (root / "usr/lib/postgresql").glob(pattern):
            _add_libraries(tree, root, file)


def _add_daemon(tree: Unpacked, root: Path, python: str) -> None:
    library = shutil.copytree(tree.root / "usr/lib" / python, root / "usr/lib" / python, ignore=_UNUSED, symlinks=True)
    _add_libraries(tree, root, Path(shutil.copy(tree.program(python), root / "usr/bin/python3")))
    copy_daemon(library)
    # Compiling at each boot would take many seconds under emulation.
    tree.run(
        python, "-IS", "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", "-s", root, "-p", "/", library
    )


def copy_daemon(folder: Path) -> None:
    for source in (file for pattern in DAEMON for file in SOURCES.glob(pattern)):
        copy = folder / source.relative_to(SOURCES)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, copy)


def _add_libraries(tree: Unpacked, root: Path, file: Path) -> None:
    for library in tree.libraries(file):
        if not (root / LIBRARIES / library.name).exists():
            shutil.copy(library, root / LIBRARIES)


if __name__ == "__main__":
    try:
        print(build(Path(sys.argv[1]), print, *sys.argv[2:3]))
    except BuildError as error:
        sys.exit(str(error))

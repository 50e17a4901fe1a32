"""Builds the image of database guests: the demo image's kernel and boot, with PostgreSQL, pgBackRest and our daemon.

It has no SSH server and no shell on its console, and runs no user data. The only way in is the guest agent.
PostgreSQL comes with its contrib extensions, ICU and all locales of the C library, and from version 17 on with pgvector.
PostGIS is an option, because its libraries are large. The JIT compiler is left out, which needs 130 MiB of LLVM.

    python -m scheduler.managed_databases.image.build TARGET [MAJOR[-postgis]]
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from scheduler.images.demo import build as demo
from scheduler.images.demo import packages
from scheduler.images.demo.packages import LIBRARIES, BuildError, Unpacked, run
from scheduler.managed_databases.image.features import PGVECTOR, POSTGIS, Features

ENGINE: Final = "postgresql"
MEMORY_MIB: Final = 512
FILES: Final = Path(__file__).with_name("files")
SOURCES: Final = Path(__file__).parents[3]
DAEMON: Final = (
    "scheduler/managed_databases/daemon/**/*.py",
    "scheduler/managed_databases/guest_protocol.py",
    "scheduler/answers/database_contents.py",
    "ringstead_common/control_characters.py",
    "ringstead_common/waiting.py",
)
"""The files that the guest gets: the daemon, and all that it imports beyond the standard library."""
PACKAGES: Final = ("pgbackrest", "netcat-openbsd", "tzdata", "libc-bin", "locales-all")
PGVECTOR_SINCE: Final = 17
"""Debian has no package of it for an earlier major version."""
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
_ENGINE_FOLDERS: Final = (
    "usr/lib/postgresql",
    "usr/share/postgresql",
    "usr/share/zoneinfo",
    "usr/lib/locale",  # equal files are links, which brings 500 locales down to 230 MiB
    f"{LIBRARIES}/gconv",  # the C library converts text with these in locales that are not UTF-8
)
_UNUSED_BY_ENGINE: Final = shutil.ignore_patterns("llvmjit*", "bitcode", "man", "pgxs", "sepgsql*", "right", "posix")
_UNUSED_BY_DAEMON: Final = shutil.ignore_patterns(
    *("test", "asyncio", "email", "http", "xml*", "unittest", "pydoc*", "multiprocessing", "distutils", "lib2to3"),
    *("sitecustomize.py", "_pydecimal.py", "turtle.py", "mac_*.py", "config-*"),
)


def build(
    target: Path, report: Callable[[str], None] = lambda step: None, major: str = "", postgis: bool = False
) -> str:
    """Write the image as a qcow2 file, and return PostgreSQL's version, such as `15.18`. `report` is told each step.

    `major` is the version of PostgreSQL; by default that of this machine's Debian release. Raises BuildError.
    """
    demo.check_machine("database image", "build it on such a machine, and import it with --file")
    with tempfile.TemporaryDirectory(prefix="ringstead-database-") as name:
        scratch = Path(name)
        report("downloading Debian's packages")
        apt: list[str] = []
        own = packages.dependency(apt, "postgresql", r"postgresql-(\d+)")
        if major not in ("", own):
            if major not in RELEASES:
                choices = " or ".join(sorted({own, *RELEASES}))
                raise BuildError(f"PostgreSQL {major} can't be built; choose {choices}")
            apt = packages.other_release(RELEASES[major], scratch / "apt")
            own = major
        python = packages.dependency(apt, "python3-minimal", r"(python3\.\d+)-minimal")
        wanted = {*demo.GUEST_PACKAGES, *demo.TOOL_PACKAGES, *PACKAGES} - {"dropbear-bin", "openssh-client"}
        wanted |= {f"postgresql-{own}", f"postgresql-client-{own}", f"{python}-minimal", f"lib{python}-stdlib"}
        extensions = _extensions(own, postgis)
        wanted |= _optional_packages(apt, own, extensions)
        archives = packages.download(sorted(wanted), scratch, apt)
        report(f"unpacking {len(archives)} packages")
        tree = Unpacked.of(archives, scratch / "packages")
        root = scratch / "root"
        report("writing the disk")
        _fill_root(tree, root)
        if postgis:
            _add_postgis(tree, root)
        _add_postgresql(tree, root)
        _add_daemon(tree, root, python)
        content_bytes = sum(path.lstat().st_size + 4096 for path in root.rglob("*"))
        size_mib = content_bytes // demo.MIB + SPARE_MIB
        label = Features(extensions, _version(scratch, "libc6")).label()
        demo.write_disk(tree, root, target, size_mib * demo.MIB, bytes_per_inode=16384, label=label)
        return _version(scratch, f"postgresql-{own}")


def _version(folder: Path, package: str) -> str:
    """Return the version of a downloaded package, without Debian's revision."""
    (archive,) = folder.glob(f"{package}_*.deb")
    return archive.name.split("_")[1].partition("-")[0]


def _extensions(major: str, postgis: bool) -> tuple[str, ...]:
    """Return the extensions beyond contrib that this image gets."""
    found = [POSTGIS] if postgis else []
    if int(major) >= PGVECTOR_SINCE:
        found.append(PGVECTOR)
    return tuple(found)


def _optional_packages(apt: list[str], major: str, extensions: tuple[str, ...]) -> set[str]:
    """Return the Debian packages of these extensions, and that of old time zone names if the release has it."""
    wanted = set()
    if POSTGIS in extensions:
        wanted |= {f"postgresql-{major}-postgis-3", f"postgresql-{major}-postgis-3-scripts", "proj-data", "gdal-data"}
    if PGVECTOR in extensions:
        wanted.add(f"postgresql-{major}-pgvector")
    # Debian 13 has moved names such as US/Eastern and Asia/Calcutta there, which clients still send.
    if run("apt-cache", "search", "--names-only", *apt, "^tzdata-legacy$"):
        wanted.add("tzdata-legacy")
    return wanted


def _fill_root(tree: Unpacked, root: Path) -> None:
    """Write the base system into the root folder: programs, accounts, and the scripts that start and stop the daemon."""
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
    """Copy PostgreSQL into the root folder, with its libraries, locales and time zones."""
    for folder in _ENGINE_FOLDERS:
        shutil.copytree(tree.root / folder, root / folder, ignore=_UNUSED_BY_ENGINE, symlinks=True)
    for pattern in ("*/bin/*", "*/lib/*.so"):
        for file in (root / "usr/lib/postgresql").glob(pattern):
            _add_libraries(tree, root, file)


def _add_postgis(tree: Unpacked, root: Path) -> None:
    """Copy the data of PostGIS into the root folder, and do in the tree what its install scripts and ldconfig would do."""
    for folder in ("usr/share/proj", "usr/share/gdal"):
        shutil.copytree(tree.root / folder, root / folder, symlinks=True)
    for control in list(tree.root.glob("usr/share/postgresql/*/extension/*-3.control")):
        control.rename(control.with_name(control.name.replace("-3.", ".")))
    for pattern in ("usr/lib/lib*.so.*", f"{LIBRARIES}/blas/lib*.so.*", f"{LIBRARIES}/lapack/lib*.so.*"):
        for library in tree.root.glob(pattern):
            (tree.root / LIBRARIES / library.name).symlink_to(library)


def _add_daemon(tree: Unpacked, root: Path, python: str) -> None:
    """Copy Python and the daemon into the root folder, and compile them."""
    library = root / "usr/lib" / python
    shutil.copytree(tree.root / "usr/lib" / python, library, ignore=_UNUSED_BY_DAEMON, symlinks=True)
    interpreter = root / "usr/bin/python3"
    shutil.copy(tree.program(python), interpreter)
    _add_libraries(tree, root, interpreter)
    copy_daemon(library)
    # Compiling at each boot would take many seconds under emulation.
    tree.run(
        python, "-IS", "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", "-s", root, "-p", "/", library
    )


def copy_daemon(folder: Path) -> None:
    """Copy the daemon's source files into a folder on Python's path."""
    for pattern in DAEMON:
        for source in SOURCES.glob(pattern):
            copy = folder / source.relative_to(SOURCES)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, copy)


def _add_libraries(tree: Unpacked, root: Path, file: Path) -> None:
    """Copy the shared libraries that a program or library needs into the root folder."""
    for library in tree.libraries(file):
        if not (root / LIBRARIES / library.name).exists():
            shutil.copy(library, root / LIBRARIES)


if __name__ == "__main__":
    variant = sys.argv[2] if len(sys.argv) > 2 else ""
    chosen, _, option = variant.partition("-")
    try:
        print(build(Path(sys.argv[1]), print, chosen, postgis=option == POSTGIS))
    except BuildError as error:
        sys.exit(str(error))

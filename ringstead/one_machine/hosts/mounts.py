"""A host's own file systems: `python -m ringstead.one_machine.hosts.mounts NAME FOLDER BINDS COMMAND...`.

libvirt's system daemon has fixed paths in /etc, /run and /var. This program runs as process 1 of a new mount namespace,
puts the host's folders over those paths, and then becomes COMMAND. BINDS is a JSON object: folders by their paths inside.

Invariant: the machine's own libvirt, its domains and its sockets cannot be seen from inside.
"""

from __future__ import annotations

import ctypes
import json
import os
import shutil
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

QEMU_USER: Final = "libvirt-qemu"
QEMU_ID: Final = 64055
"""Debian reserves it for that user."""
EMULATOR: Final = "qemu-system-x86_64"
OWN_FOLDERS: Final = {
    "/run": "run",
    "/var/lib": "lib",
    "/var/log": "log",
    "/var/cache": "cache",
    "/etc/libvirt": "etc",
}
"""What takes the place of each, in the host's folder."""
_BIND: Final = 0x1000
_RECURSIVE: Final = 0x4000


def _mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), options.encode()):
        number = ctypes.get_errno()
        raise OSError(number, f"cannot mount {kind or 'a folder'} at {target}: {os.strerror(number)}")


def _overlay_etc(scratch: Path) -> None:
    """Make /etc writable, with the changes in memory."""
    _mount("tmpfs", str(scratch), "tmpfs")
    os.chdir(scratch)  # overlay's options cannot hold every path
    for name in ("upper", "work"):
        os.mkdir(name)
    _mount("overlay", "/etc", "overlay", options="lowerdir=/etc,upperdir=upper,workdir=work")
    os.chdir("/")


def _add_line(path: Path, line: str) -> None:
    if f"\n{QEMU_USER}:" not in (text := path.read_text()):
        path.write_text(f"{text.rstrip()}\n{line}\n")


def _hide_other_emulators() -> None:
    """libvirt would start each of them to ask what it can do, at a CPU second each."""
    if emulator := shutil.which(EMULATOR):
        for other in Path(emulator).parent.glob("qemu-system-*"):
            if not other.is_symlink() and not other.samefile(emulator):
                _mount(os.devnull, str(other), flags=_BIND)


def _hide_closed_kvm() -> None:
    """libvirt probes QEMU with more rights than a guest has. If only root may use KVM, it doubts the result, and probes
    again at each use: 13 s for each start of a domain."""
    kvm = Path("/dev/kvm")
    if kvm.exists() and not kvm.stat().st_mode & 0o066:
        Path("/etc/no-kvm").touch(0)
        _mount("/etc/no-kvm", str(kvm), flags=_BIND)


def prepare(name: str, folder: Path, binds: Mapping[str, str]) -> None:
    """Give a host's namespaces their host name, and mount its own folders. Raises OSError."""
    os.umask(0o022)
    socket.sethostname(name)
    own = {target: str(folder / source) for target, source in OWN_FOLDERS.items()}
    program = (sys.prefix, sys.base_prefix, str(Path(__file__).parents[3]))
    wanted = {**own, **{path: path for path in program}, **binds}
    # A folder is bound to its own path only if one of the host's folders would hide it.
    needed = {at: path for at, path in wanted.items() if at != path or any(map(Path(at).is_relative_to, own))}
    # All are opened first, because one mount may hide the source of the next.
    sources = [(target, os.open(path, os.O_PATH)) for target, path in needed.items()]
    _overlay_etc(folder / "overlay")
    for target, source in sources:
        os.makedirs(target, exist_ok=True)
        _mount(f"/proc/self/fd/{source}", target, flags=_BIND | _RECURSIVE)
    _mount("sysfs", "/sys", "sysfs")  # shows this host's network devices, and hides the machine's cgroups
    _add_line(Path("/etc/passwd"), f"{QEMU_USER}:x:{QEMU_ID}:{QEMU_ID}::/var/lib/libvirt:/bin/false")
    _add_line(Path("/etc/group"), f"{QEMU_USER}:x:{QEMU_ID}:")
    Path("/etc/hosts").unlink(missing_ok=True)
    Path("/etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")
    _hide_other_emulators()
    if QEMU_USER in Path("/etc/libvirt/qemu.conf").read_text():
        _hide_closed_kvm()


if __name__ == "__main__":
    try:
        prepare(sys.argv[1], Path(sys.argv[2]), json.loads(sys.argv[3]))
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror))
    os.execvp(sys.argv[4], sys.argv[4:])

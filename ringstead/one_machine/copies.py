"""Copies of a cluster's folder: opened beside the original, and cut off from it.

Problem: somebody copies the folder of a cluster, or restores a backup next to it, to fetch a file. The copy has the
original's key, addresses and records: its services would take the original's ports, devices on other machines would let it
in, and its controller would drive the original's Xen pools.

Idea: a start recognizes a copy (home.py) and gives it `cluster.copy`, a random id. With that file beside the cluster key

- devices and their clients prove another key to each other (settings/cluster_key.py): neither side lets the other in,
  whatever the addresses are;
- devices listen at Unix sockets in the copy's own folder, at no port;
- nothing expires, and nothing outside is contacted (settings/isolation.py).

A copy of a node's folder does not start: it holds only a part of the data, and its disks and peers are the original's.

What the settings of the copy say of places outside of it is the original's: devices there stop the start.

Folders that were last used by a release without `cluster.home` are copies if the process that their lock names still runs:
nobody else can have written that lock, and here it was not held.

To let a copy take the original's place its operator promotes it, which removes `cluster.copy`.

Rejected: a new cluster key (users' and pools' secrets are sealed with it); other ports in the copied rings (they are in
several files with checksums, and say nothing to devices on other machines).

Invariant: everything here is done before the first service starts.
"""

from __future__ import annotations

import dataclasses
import fcntl
import os
import secrets
from pathlib import Path
from typing import Any

from ring.durable import sync_directory
from ringstead.errors import ClusterBusy, ConfigError, RingsteadError
from ringstead.one_machine.home import HOME_NAME as HOME_NAME
from ringstead.one_machine.home import home_of, is_twin, original_of, read_home, write_home
from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.cluster_key import copy_file, is_copy, write_private
from ringstead.settings.config import ServiceConfig
from ringstead.settings.config_file import load_any, render
from ringstead.settings.isolation import OFF_IN_COPY, PROMOTE


def lock_owner(directory: DataDirectory) -> int:
    """The process that last held the supervisor's lock of a folder, or of the one that it was copied from; 0 if unknown."""
    try:
        return int((directory.run_dir / "lock").read_text().strip())
    except (OSError, ValueError):
        return 0


def settle_in(directory: DataDirectory, former_owner: int) -> list[str]:
    """Cut this folder off from its original, if it is a copy. Returns what to tell the operator.

    To be called with the supervisor's lock held; `former_owner`: whom the lock named before. Raises RingsteadError.
    """
    if not directory.exists:
        return []
    last = read_home(directory)
    original = original_of(directory, last) if last else _running_elsewhere(directory.path, former_owner)
    if original:
        write_private(copy_file(directory.key_file), secrets.token_hex(16) + "\n")
    if not is_copy(directory.key_file):
        return []
    _check_devices(directory)
    original = original or (last.copy_of if last else "")
    for path in sorted(directory.config_dir.glob("*.toml")):
        _bring_home(path, directory, original, strict=True)
    write_home(directory, dataclasses.replace(home_of(directory), copy_of=original))
    return [f"{directory.path} is a copy{f' of {original}' if original else ''}: {OFF_IN_COPY}; {PROMOTE}."]


def note_home(directory: DataDirectory) -> None:
    """Write down where this folder is, so that copies of it know that they are some."""
    last = read_home(directory) if is_copy(directory.key_file) else None
    write_home(directory, dataclasses.replace(home_of(directory), copy_of=last.copy_of if last else ""))


def holds_copy(directory: DataDirectory) -> bool:
    """Whether a folder is a copy, even if it has not been started since it was copied."""
    last = read_home(directory)
    return is_copy(directory.key_file) or bool(last and original_of(directory, last))


def check_node_folder(directory: DataDirectory) -> None:
    """Refuse a copy of a node's folder. Raises ConfigError."""
    last = read_home(directory)
    # Earlier releases did not keep a node's record up to date, and recorded no host name.
    if last and last.host_name and (original := original_of(directory, last)):
        raise ConfigError(
            f"{directory.path} is a copy of the node's folder {original}; if it replaces that one, run "
            "`ringstead promote-copy`"
        )


def check_served_folder(directory: DataDirectory) -> None:
    """Refuse to start a single service in a copy that `settle_in` has not cut off. Raises ConfigError."""
    if directory.member_file.exists():
        check_node_folder(directory)
    elif (last := read_home(directory)) and (original := original_of(directory, last)):
        raise ConfigError(f"{directory.path} is a copy of {original}; open it with `ringstead up`, or, {PROMOTE}")


def promote(directory: DataDirectory) -> bool:
    """Make a copy the real cluster or node; False if it is that already.

    To be called with the supervisor's lock held. Raises RingsteadError.
    """
    if not holds_copy(directory):
        return False
    last = read_home(directory)
    original = (original_of(directory, last) or last.copy_of) if last else ""
    if original and is_twin(Path(original), directory.path) and _is_running(DataDirectory(Path(original))):
        raise ClusterBusy(f"the original still runs in {original}; stop it first")
    if not directory.member_file.exists():
        for path in sorted(directory.config_dir.glob("*.toml")):
            _bring_home(path, directory, original, strict=False)
    write_home(directory, home_of(directory))
    copy_file(directory.key_file).unlink(missing_ok=True)
    sync_directory(directory.path)
    return True


def _is_running(directory: DataDirectory) -> bool:
    try:
        with (directory.run_dir / "lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _running_elsewhere(here: Path, pid: int) -> str:
    """The folder of the cluster that this process runs; empty if it runs none, or this one."""
    if pid in (0, os.getpid()):
        return ""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        folder = Path(os.readlink(f"/proc/{pid}/cwd"))
    except (OSError, ValueError):
        return ""
    if b"up" not in words or not any(b"ringstead" in word for word in words):
        return ""
    given = next((words[i + 1] for i, word in enumerate(words[:-1]) if word == b"--data"), b"")
    found = folder / os.fsdecode(given or b"data")
    return str(found) if is_twin(found, here) else ""


def _check_devices(directory: DataDirectory) -> None:
    """Refuse devices whose directories are not in the copy. Raises RingsteadError."""
    inside = directory.path.resolve()
    for path in directory.devices_dir.iterdir() if directory.devices_dir.is_dir() else ():
        if not path.resolve().is_relative_to(inside):
            raise RingsteadError(
                f"{path} leads to {path.resolve()}, which is the original's; copy that as well, or remove the link to do "
                "without this device. If the folder was moved, run `ringstead promote-copy`"
            )


def _bring_home(path: Path, directory: DataDirectory, original: str, *, strict: bool) -> None:
    """Let a service's settings name places in this folder. `strict`: raise RingsteadError for data that is elsewhere."""
    config = load_any(path)
    inside = directory.path.resolve()
    changes: dict[str, Any] = {}
    for field in dataclasses.fields(config):
        value = getattr(config, field.name)
        if not isinstance(value, Path) or value.resolve().is_relative_to(inside):
            continue
        if original and value.is_relative_to(original):
            changes[field.name] = inside / value.relative_to(original)
        elif strict and field.name == "log_file":
            changes[field.name] = directory.logs_dir / value.name
        elif strict and field.name in ("devices_dir", "socket_dir", "ring_file", "cluster_key_file", "state_file"):
            raise RingsteadError(f"{path}: {field.name} is {value}, which is the original's; name a place in {inside}")
    if changes:
        changed: ServiceConfig = dataclasses.replace(config, **changes)
        write_private(path, render(changed, base=directory.config_dir.absolute(), defaults=False))

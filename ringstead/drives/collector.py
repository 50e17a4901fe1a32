"""The program that reads SMART, as root: python -I -m ringstead.drives.collector

Problem: whoever may send SMART commands to a drive may also overwrite it. No service that faces clients may have that right.

Idea: a timer runs this program. It asks smartctl about every drive that the kernel lists, and leaves one file. It has no
socket and reads no setting, so the node's user has no way to influence it.

A smartctl that waits for a dead drive can't be killed. It is left behind, and keeps the lock on its output file. Later
rounds see that lock, and start no second one.

Invariants: it writes only in a folder that no other user can change. A drive that hangs costs one time-out, and never
another drive's reading.
"""

from __future__ import annotations

import fcntl
import os
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ringstead.drives import smartctl
from ringstead.drives.kernel import BlockDevice, Kernel
from ringstead.drives.readings import Readings, load, next_reading, readings_folder, save
from ringstead.drives.smartctl import Answer, Outcome

TIMEOUT_S: Final = 90.0
"""Longer than the 60 seconds that smartctl gives one SCSI command."""
PARALLEL_MAX: Final = 16
OUTPUT_BYTES_MAX: Final = 4 * 1024**2
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def collect(
    folder: Path,
    kernel: Kernel,
    uptime_s: Callable[[], float] = time.monotonic,
    program: Sequence[str] = ("smartctl",),
    timeout_s: float = TIMEOUT_S,
) -> None:
    """Read all drives once, and replace the file of readings. Raises OSError."""
    folder = _own_folder(folder)
    with open(folder / "lock", "wb", opener=_private) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        drives = kernel.drives()
        with ThreadPoolExecutor(PARALLEL_MAX) as pool:
            answers = list(pool.map(partial(_ask, folder, program, timeout_s), drives))
        boot_id, ended_s = kernel.boot_id(), uptime_s()
        before = None
        with suppress(ValueError):  # only the history is lost
            before = load(folder)
        before = before or Readings(boot_id, ended_s, 0.0)
        now_s = before.now_s(boot_id, ended_s)
        pairs = zip(drives, answers, strict=True)
        readings = tuple(next_reading(before.of(drive), drive, answer, now_s) for drive, answer in pairs)
        save(folder, Readings(boot_id, ended_s, now_s, readings))


def _own_folder(folder: Path) -> Path:
    """Create the folder, and return its real path. Raises PermissionError if another user could change or replace it."""
    folder = folder.resolve()
    for parent in reversed(folder.parents):
        _check_owner(parent, may_be_shared=True)
    with suppress(FileExistsError):
        folder.mkdir()
        folder.chmod(0o755)
    _check_owner(folder, may_be_shared=False)
    return folder


def _check_owner(folder: Path, *, may_be_shared: bool) -> None:
    """Check that no other user can change the folder.

    In a shared folder such as /tmp, the sticky bit keeps others from replacing our entries.
    """
    found = folder.lstat()
    is_guarded = not found.st_mode & 0o022 or (may_be_shared and found.st_mode & stat.S_ISVTX)
    if found.st_uid not in (0, os.geteuid()) or not is_guarded:
        raise PermissionError(f"another user can change {folder}; use a folder that only root can write")


def _private(path: str, flags: int) -> int:
    """Open a file that no other user can open, and so can't lock."""
    return os.open(path, flags, 0o600)


def _ask(folder: Path, program: Sequence[str], timeout_s: float, drive: BlockDevice) -> Answer:
    if answer := smartctl.answer_without_asking(drive):
        return answer
    with open(folder / f"{drive.name}.smartctl.json", "a+b", opener=_private) as output:
        try:
            fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return Answer(Outcome.FAILED, "an earlier smartctl still waits for it")
        output.truncate(0)
        try:
            process = subprocess.Popen(
                [*program, *smartctl.arguments(drive)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.DEVNULL,
                env={"PATH": _PATH, "LC_ALL": "C"},
            )
        except FileNotFoundError:
            return Answer(Outcome.FAILED, "smartctl is not installed; install smartmontools")
        except OSError as error:
            return Answer(Outcome.FAILED, f"smartctl can't be run: {error.strerror}")
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            with suppress(subprocess.TimeoutExpired):
                process.wait(1.0)
            return Answer(Outcome.FAILED, f"smartctl got no answer within {timeout_s:g} seconds")
        output.seek(0)
        return smartctl.parse(output.read(OUTPUT_BYTES_MAX), drive)


def main() -> None:
    if sys.argv[1:]:
        sys.exit("ringstead: the collector takes no arguments")
    try:
        collect(readings_folder(), Kernel())
    except OSError as error:
        sys.exit(f"ringstead: the drives' readings can't be stored: {error}")


if __name__ == "__main__":
    main()

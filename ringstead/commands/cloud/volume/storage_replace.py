"""`ringstead volume storage replace`: a new drive for one of a host's directories."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.storage import ReplaceDrive, ShowDriveProgress

if TYPE_CHECKING:
    from scheduler.drivers.storage import DriveProgress

OBSTACLE_S_MAX: Final = 60.0
"""The hosts need some seconds to learn of a new directory, and a service that restarts is back sooner."""
STALL_S_MAX: Final = 300.0
"""As long as a drain waits for a repair that makes no progress."""


@click.command()
@click.argument("name")
@click.argument("path", required=False, default="")
@click.option("--new-name", default="", metavar="NAME", help="The name of the storage at PATH.  [NAME-2]")
@click.option("--allow-folder", is_flag=True, help="Accept a folder at which no drive is mounted.")
@click.option("--abandon-local-disks", is_flag=True, help="Go on although the local disks on the old drive are lost.")
@click.option("--dry-run", is_flag=True, help="Only check that the old drive may be taken out.")
@click.option("--wait/--no-wait", default=False, help="Wait until all copies are current again.")
@pass_session
def replace(
    session: Session, name: str, path: str, new_name: str, allow_folder: bool, abandon_local_disks: bool, dry_run: bool
) -> None:
    """Give a directory a new drive, while guests run.

    Mount the empty drive in place of the old one, or at PATH. The command deletes nothing, and can be repeated.
    """
    from scheduler.drivers.storage import DriveChange

    if new_name and not path:
        raise UsageError("--new-name needs a PATH; at the same path, a storage keeps its name")
    change = DriveChange(path, new_name, allow_folder, abandon_local_disks, dry_run)
    has_changed = session.send(ReplaceDrive(name, change), typed=True)
    if dry_run:
        text = f"{path} can take the copies of {name}" if path else f"the drive of {name} may be taken out now"
        session.say({"may_replace": True}, text)
        return

    def poll() -> DriveProgress:
        return session.send(ShowDriveProgress(name, path, session.wait), typed=True)

    if not has_changed and not path:
        click.echo(f"{name} has a drive with its label already; that drive stays in use", err=True)
    found = follow_drive(poll, quiet=session.as_json) if session.wait else poll()
    session.say(asdict(found) | {"is_done": found.is_done}, _outcome(found))


def follow_drive(
    poll: Callable[[], DriveProgress], *, quiet: bool, now_s: Callable[[], float] = time.monotonic
) -> DriveProgress:
    """Show the progress until all copies are current. `poll` waits a moment. Raises RingsteadError if they are stuck."""
    last_progress = -1.0
    moved_s = now_s()
    blocked_s = math.inf
    with Progress(quiet=quiet) as line:
        while True:
            found = poll()
            if found.is_done:
                return found
            line.show(_progress_text(found))
            if found.progress != last_progress:
                last_progress = found.progress
                moved_s = now_s()
            blocked_s = min(blocked_s, now_s()) if found.obstacle else math.inf
            if now_s() - blocked_s > OBSTACLE_S_MAX or now_s() - moved_s > STALL_S_MAX:
                why = found.obstacle or "the copies make no progress"
                raise RingsteadError(f"{found.new} is not filled: {why}. It resumes automatically once that is fixed")


def _progress_text(found: DriveProgress) -> str:
    return f"filling {found.new}: {found.done_count:,} of {found.disk_count:,} disks, {int(found.progress * 100)}%"


def _outcome(found: DriveProgress) -> str:
    """Return how far the replacement of a drive is, and what the operator does next."""
    if not found.is_done:
        return f"{_progress_text(found)}; repeat this with --wait before you take out a drive"
    if found.new == found.old:
        return f"storage {found.new}: all copies are current"
    if found.is_own:
        step = f"if you unmount its drive, then run `ringstead volume storage replace {found.old} --allow-folder`"
    else:
        step = f"run `ringstead volume storage remove {found.old}`, and take its drive out"
    return f"storage {found.new}: all copies are current\n{found.old} has none left; {step}"

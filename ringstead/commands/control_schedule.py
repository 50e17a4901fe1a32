"""`ringstead backup control`: the encrypted backups of control data that the cluster makes by itself."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import click

from ringstead.commands.figures import size_text
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from ringstead.control_data.destinations import StoredBackup
    from ringstead.control_data.scheduled.ledger import Schedule
    from ringstead.control_data.scheduled.machine import Machine

T = TypeVar("T")

_IN_BUCKET: Final = re.compile(r"[\w-]{1,64}(/(?!\.\.?(/|$))[\w.-]{1,255}){1,4}", re.ASCII)
_UNSET: Final = "no backups of control data are scheduled; run `ringstead backup control set --to …`"
_PAUSED: Final = "the schedule is paused; when the restore is complete, run `ringstead backup control resume`"
_NICENESS: Final = 10


@click.group(cls=Group)
def control() -> None:
    """Scheduled, encrypted backups of the control data."""


@control.command(name="set")
@click.option("--to", "target", metavar="PLACE", help="A folder's absolute path, or REMOTE/BUCKET[/FOLDER].")
@click.option("--every", metavar="DURATION", help="The time between two backups, such as 1h.  [6h]")
@click.option("--keep", type=int, metavar="COUNT", help="How many backups to keep; 0 deletes none.  [28]")
@click.option("--create", is_flag=True, help="Create the bucket if it is missing.")
@data_option
@config_option
def set_(
    target: str | None, every: str | None, keep: int | None, create: bool, data: Path, config: Path | None
) -> None:
    """Set or change the schedule, and make its first backup.

    If the cluster has no recovery key yet, this prints one. What is not given stays as it is.
    """
    from ringstead.commands.recovery_key import make_recovery_key
    from ringstead.control_data.scheduled.records import BackupRecords
    from ringstead.control_data.scheduled.report import BackupReport

    proxy_file = str(config.absolute()) if config else ""

    async def work(machine: Machine) -> None:
        records = BackupRecords(machine.store)
        present = await records.schedule()
        ledger = await records.ledger()
        schedule = _changed(present, target and _target(target, machine.folder), every, keep)
        schedule = replace(schedule, proxy_file=proxy_file or schedule.proxy_file)
        earlier = await _prepare(machine, schedule, create) if target else []
        has_unrecorded_backups = bool(earlier) and not ledger.number
        is_restored = not ledger.active_since_s and (not target or has_unrecorded_backups)
        if is_restored:  # a new key would replace the one that the restore brings back
            await records.set_schedule(schedule)
            click.echo(f"{schedule.target} has this cluster's backups from before a restore, so {_PAUSED}")
            return
        if await machine.store.keys.site_key() is None:
            await make_recovery_key(machine.store, None, machine.settings.cluster_key_file)
        await records.set_schedule(schedule)
        await records.resume()
        if ledger.last_good(schedule.target) is None or ledger.failures:
            await _back_up(machine, schedule)
        report = BackupReport.of(schedule, await records.ledger(), records.now_s())
        click.echo(f"Backups of control data: {report.text}")

    _with_machine(data, config, work, changes=True)


@control.command()
@data_option
@config_option
@json_option
def show(data: Path, config: Path | None, as_json: bool) -> None:
    """Show the schedule and how its backups stand."""
    from ringstead.control_data.scheduled.records import BackupRecords
    from ringstead.control_data.scheduled.report import BackupReport, with_keys

    async def work(machine: Machine) -> tuple[BackupReport, str | None]:
        records = BackupRecords(machine.store)
        key = await machine.store.keys.site_key()
        schedule = await records.schedule()
        report = BackupReport.of(schedule, await records.ledger(), records.now_s()) if schedule else BackupReport()
        report = await with_keys(report, records, machine.settings.cluster_key_file)
        return report, key.recovery_id if key else None

    report, key_id = _with_machine(data, config, work)
    if as_json:
        click.echo(json.dumps({**asdict(report), "recovery_key_id": key_id}))
        return
    click.echo(f"backups       {report.text}")
    if report.schedule:
        click.echo(f"keep          {report.schedule.keep or 'all'}")
    if report.last:
        click.echo(f"last          {report.last.name}, {size_text(report.last.size_bytes)}, by {report.last.node}")
    click.echo(f"recovery key  {key_id or 'none'}")
    for finding in report.findings:
        click.echo(f"problem       {finding}")


@control.command()
@click.option("--force", is_flag=True, help="Also without the scheduler's records, although the last backup has them.")
@click.option("--after", type=int, hidden=True, help="For the daemons: only if this is the last backup's number.")
@data_option
@config_option
def run(force: bool, after: int | None, data: Path, config: Path | None) -> None:
    """Make the next backup now, on this machine."""
    from ringstead.control_data.scheduled.ledger import Superseded
    from ringstead.control_data.scheduled.records import BackupRecords

    async def work(machine: Machine) -> None:
        schedule = await _schedule(machine)
        if not (await BackupRecords(machine.store).ledger()).active_since_s:
            raise UsageError(_PAUSED)
        if after is None:
            await _back_up(machine, schedule, force=force)
            return
        with suppress(Superseded):
            await _back_up(machine, schedule, after=after)

    if after is not None:
        os.nice(_NICENESS)
    _with_machine(data, config, work, changes=True)


@control.command()
@data_option
@config_option
def resume(data: Path, config: Path | None) -> None:
    """Start the schedule again after a restore, and make a backup.

    The backups from before the restore stay until you delete them.
    """
    from ringstead.control_data.scheduled.records import BackupRecords

    async def work(machine: Machine) -> None:
        schedule = await _schedule(machine)
        await machine.site_key()
        await BackupRecords(machine.store).resume()
        await _back_up(machine, schedule)

    _with_machine(data, config, work, changes=True)


@control.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List this cluster's backups at the schedule's target."""
    from ringstead.control_data.destinations import Folder
    from ringstead.control_data.scheduled.records import BackupRecords

    async def work(machine: Machine) -> list[tuple[StoredBackup, str]]:
        schedule = await _schedule(machine)
        cluster_id = machine.cluster_id
        ledger = await BackupRecords(machine.store).ledger()
        states = {one.name: one.state for one in ledger.entries}
        async with machine.destination(schedule) as destination:
            if isinstance(destination, Folder):
                await destination.check_mark(cluster_id)
            found = [one for one in await destination.backups() if one.cluster_id == cluster_id]
        return [(one, states.get(one.name, "earlier")) for one in found]

    backups = _with_machine(data, config, work)
    if as_json:
        click.echo(json.dumps([{"name": one.name, **asdict(one), "state": state} for one, state in backups]))
    elif not backups:
        click.echo("there are no backups; `ringstead backup control run` makes one")
    else:
        rows = [
            [one.name, f"{datetime.fromtimestamp(one.time_s, UTC):%Y-%m-%d %H:%M}", size_text(one.size_bytes), state]
            for one, state in backups
        ]
        print_table(["NAME", "MADE (UTC)", "SIZE", "STATE"], rows, left=["NAME", "MADE (UTC)", "STATE"])


@control.command()
@data_option
@config_option
def remove(data: Path, config: Path | None) -> None:
    """End the schedule. The backups and the recovery key stay."""
    from ringstead.control_data.scheduled.records import BackupRecords

    async def work(machine: Machine) -> Schedule:
        schedule = await _schedule(machine)
        await BackupRecords(machine.store).remove_schedule()
        return schedule

    removed = _with_machine(data, config, work)
    click.echo(f"Removed the schedule. The backups in {removed.target} stay.")


def _with_machine(
    data: Path, config: Path | None, work: Callable[[Machine], Awaitable[T]], *, changes: bool = False
) -> T:
    """Run `work` with the services' rights, so that what works here also works on the schedule.

    Work that `changes` the backups is refused in a copy of a cluster.
    """
    from ringstead.commands.access import Target
    from ringstead.commands.control_backup import with_machine
    from ringstead.node.launch import as_owner_of
    from ringstead.settings.cluster_key import is_copy

    data = data.absolute()
    config = config and config.absolute()
    key_file = Target(data, config).settings().cluster_key_file
    if changes and is_copy(key_file):
        raise UsageError("this cluster is a copy, and leaves the original's backups alone; do this in the original")
    with as_owner_of(key_file):
        return with_machine(data, config, work)


async def _schedule(machine: Machine) -> Schedule:
    """Return the stored schedule. Raises UsageError if there is none."""
    from ringstead.control_data.scheduled.records import BackupRecords

    if (schedule := await BackupRecords(machine.store).schedule()) is None:
        raise UsageError(_UNSET)
    return schedule


def _target(text: str, cluster_folder: Path) -> str:
    """Check the value of `--to`, and return it as it is stored. Raises UsageError."""
    text = text.strip()
    if text.startswith("/") and text.isprintable():
        if Path(os.path.realpath(text)).is_relative_to(os.path.realpath(cluster_folder)):
            raise UsageError(f"{text} would be lost with the cluster's own folder; choose another disk or a remote")
        return "/" + os.path.normpath(text).lstrip("/")
    text = text.removesuffix("/")
    if not _IN_BUCKET.fullmatch(text):
        raise UsageError("--to takes a folder's absolute path, or REMOTE/BUCKET[/FOLDER] after `ringstead remote add`")
    return text


def _changed(present: Schedule | None, target: str | None, every: str | None, keep: int | None) -> Schedule:
    """Return the schedule with the options that were given. Raises UsageError."""
    from ringstead.control_data.scheduled.ledger import INTERVAL_S_MAX, INTERVAL_S_MIN, KEEP_MAX, Schedule
    from ringstead_common.durations import parse_duration_s

    if target:
        schedule = replace(present, target=target) if present else Schedule(target)
    elif present:
        schedule = present
    else:
        raise UsageError("say where the backups go: --to /PATH, or --to REMOTE/BUCKET")
    if every is not None:
        try:
            schedule = replace(schedule, interval_s=parse_duration_s(every))
        except ValueError as error:
            raise UsageError(f"--every: {error}") from None
    if keep is not None:
        schedule = replace(schedule, keep=keep)
    if not INTERVAL_S_MIN <= schedule.interval_s <= INTERVAL_S_MAX:
        raise UsageError(f"--every takes {INTERVAL_S_MIN // 60}m to {INTERVAL_S_MAX // 86_400}d")
    if not 0 <= schedule.keep <= KEEP_MAX:
        raise UsageError(f"--keep takes 1 to {KEEP_MAX}, or 0 to delete none")
    return schedule


async def _prepare(machine: Machine, schedule: Schedule, create: bool) -> list[StoredBackup]:
    """Make the target ready, and return this cluster's backups there. Raises RingsteadError."""
    from ringstead.control_data.destinations import DestinationFailed, Folder

    async with machine.destination(schedule) as destination:
        if isinstance(destination, Folder):
            try:
                await destination.mark(machine.cluster_id)
            except DestinationFailed as error:
                raise RingsteadError(f"{error}; mount the folder, and let the cluster's user write to it") from error
        elif not await destination.exists():
            if not create:
                raise UsageError(f"{schedule.remote} has no such bucket; add --create")
            await destination.create()
        return [one for one in await destination.backups() if one.cluster_id == machine.cluster_id]


async def _back_up(machine: Machine, schedule: Schedule, *, after: int | None = None, force: bool = False) -> None:
    """Make a backup and print the result. `after` and `force` are the options of `backup control run`."""
    entry = await machine.back_up(schedule, after=after, force=force)
    lacking = "" if entry.has_scheduler else ", without scheduler records (none found from this machine)"
    click.echo(f"Wrote and read back {schedule.target}/{entry.name}, {size_text(entry.size_bytes)}{lacking}.")
    if entry.silent_nodes:
        click.echo(f"Warning: it lacks the own settings of {entry.silent_nodes}: no answer came.", err=True)

"""`ringstead backup cluster` and `ringstead restore`: settings, keys, topology, users, buckets and scheduler records."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import click

from ringstead.commands.backup_source import BackupSource, open_backup, source_options
from ringstead.commands.options import config_option, data_option
from ringstead.commands.output import count_text
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.store.encryption.recovery_key import SiteKey
    from ringstead.control_data.archive import Backup, SavedRecord
    from ringstead.control_data.restore import Step
    from ringstead.control_data.scheduled.machine import Machine

T = TypeVar("T")
PARTS: Final = ("files", "users", "buckets", "scheduler")
EXIT_UNFINISHED: Final = 3


@click.command(name="cluster")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@click.option("--encrypt", is_flag=True, help="Encrypt it, so that only the recovery key opens it.")
@data_option
@config_option
def backup_cluster(file: Path, encrypt: bool, data: Path, config: Path | None) -> None:
    """Back up the cluster's control data to a new FILE.

    It holds settings, keys, topology, users, buckets' settings and the scheduler's records. Write - for a pipe.

    Objects are not in it. `ringstead restore` reads it.
    """
    from ringstead.control_data import archive, sealed_archive
    from ringstead.control_data.saved_nodes import silent_members

    piped = str(file) == "-"
    if piped and sys.stdout.isatty():
        raise UsageError("a backup is not written to a terminal; name a file, or pipe it into a program")
    if not piped and file.exists():
        raise UsageError(f"{file} exists; give each backup a new name")
    context = click.get_current_context()
    scratch = Path(context.with_resource(tempfile.TemporaryDirectory(prefix="ringstead-backup-")))

    async def gather(machine: Machine) -> tuple[SiteKey | None, Backup]:
        key = await machine.site_key() if encrypt else None
        return key, await machine.collect(scratch)

    site_key, backup = with_machine(data, config, gather)
    try:
        with ExitStack() as stack:
            written = sys.stdout.buffer if piped else stack.enter_context(archive.new_file(file))
            if site_key:
                sealed_archive.write(backup, written, site_key)
            else:
                archive.write(backup, written)
            written.flush()
    except OSError as error:
        raise RingsteadError(f"{file}: {error.strerror}") from error
    _note_keys(data, config, backup)
    users = count_text(sum(one.kind == "users" for one in backup.records), "user")
    buckets = count_text(sum(one.kind == "buckets" for one in backup.records), "bucket")
    scheduler = "the scheduler's records" if backup.scheduler else "no scheduler records (none found from this machine)"
    files = count_text(len(backup.files), "file")
    click.echo(f"Backed up {files}, the settings of {buckets}, {users} and {scheduler}.", err=piped)
    if silent := silent_members(backup):
        click.echo(f"Warning: it lacks the own settings of {', '.join(map(str, silent))}: no answer came.", err=True)
    if site_key:
        click.echo(f"The recovery key {site_key.recovery_id} opens it. Keep it outside this cluster.", err=piped)
    else:
        click.echo("The backup holds the cluster's keys. Keep it secret, and outside this cluster.", err=piped)


def _note_keys(data: Path, config: Path | None, backup: Backup) -> None:
    """Tell `status` which master keys the written backup holds. A failure is only a warning."""
    from ringstead.control_data.key_backups import note_backup, saved_master_ids

    async def note(machine: Machine) -> None:
        await note_backup(machine.store, saved_master_ids(backup, machine.settings), is_scheduled=False)

    try:
        with_machine(data, config, note)
    except RingsteadError as error:
        click.echo(f"Warning: `ringstead status` will not know of this backup: {error}", err=True)


def with_machine(data: Path, config: Path | None, work: Callable[[Machine], Awaitable[T]]) -> T:
    """Run `work` with this machine's part of a running cluster, and return its result. Raises RingsteadError."""
    from ringstead.commands.access import Target, open_store, run_command
    from ringstead.control_data.scheduled.machine import Machine
    from ringstead.one_machine.layout import DataDirectory

    settings = Target(data, config).settings()
    directory = DataDirectory(_folder(data, config))

    async def run() -> T:
        async with open_store(settings) as store:
            return await work(Machine(store, settings, directory.path, config or directory.config_file("proxy-1")))

    return run_command(run)


@click.command()
@source_options
@click.option("--only", type=click.Choice(PARTS, case_sensitive=False), multiple=True, help="Restore this part only.")
@click.option("--replace", "overwrite", is_flag=True, help="Also replace settings and records that have changed.")
@click.option("--dry-run", is_flag=True, help="Check the backup and show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@data_option
@config_option
def restore(
    source: BackupSource,
    only: tuple[str, ...],
    overwrite: bool,
    dry_run: bool,
    yes: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Bring back what is missing from a backup of control data.

    SOURCE is a file, - for a pipe, or the folder or https://HOST/BUCKET whose newest backup is meant.

    Exit code 3: users and buckets are not restored yet. Start the cluster and run this again.

    After the loss of all joined nodes, use `ringstead node restore` and `ringstead finish-restore`.
    """
    from ringstead.control_data.restore import KEEP, moved
    from ringstead.control_data.saved_nodes import members_of

    context = click.get_current_context()
    backup = context.with_resource(open_backup(source))
    named = config or context.get_parameter_source("data") is not click.core.ParameterSource.DEFAULT
    if named or (data / "cluster.toml").exists():
        backup = moved(backup, _folder(data, config))
    click.echo(backup_title(backup))
    proxy_file = config or backup.places.proxy_file
    steps, waiting = _plan(backup, proxy_file, only or PARTS, overwrite)
    for step in steps:
        click.echo(f"  {step.verb:8}{step.subject}")
    if "files" in (only or PARTS) and members_of(backup) and not proxy_file.exists():
        click.echo(
            f"This makes this machine the node {backup.node}. For another node, or after the loss of all, "
            "run `ringstead node restore` instead."
        )
    changes = [step for step in steps if step.verb != KEEP]
    if len(changes) < len(steps):
        click.echo("What is kept may have changed since the backup; --replace restores it too.")
    if changes and not dry_run:
        if not yes and not sys.stdin.isatty():
            raise UsageError("nothing was changed; add --yes to carry out this plan")
        if not yes:
            click.confirm("Restore?", abort=True)
        _apply(changes, proxy_file)
        click.echo(f"Restored {count_text(len(changes), 'item')}.")
    elif not changes and not waiting:
        click.echo("Nothing is missing.")
    if waiting:
        click.echo(f"Users and buckets are not restored yet: {waiting}. Run this again when the cluster is up.")
        context.exit(0 if dry_run else EXIT_UNFINISHED)


def backup_title(backup: Backup) -> str:
    return f"Backup of {backup.node}, made {datetime.fromtimestamp(backup.time_s, UTC):%Y-%m-%d %H:%M} UTC"


def _folder(data: Path, config: Path | None) -> Path:
    """Return the cluster's folder: `data`, or that of the file `config`, or the one above if that has cluster.toml."""
    if config is None:
        return data.absolute()
    folder = config.absolute().parent
    return folder.parent if (folder.parent / "cluster.toml").exists() else folder


def _plan(backup: Backup, proxy_file: Path, parts: Collection[str], overwrite: bool) -> tuple[list[Step], str]:
    """Return the steps that restore `parts` of a backup, and why the store's records have to wait, if they do."""
    from ringstead.commands.access import open_store, run_command
    from ringstead.control_data import restore as plans
    from ringstead.control_data.backup import normal, saved_generations
    from ringstead.control_data.bucket_records import BUCKET_KINDS
    from ringstead.control_data.key_deposits import missing_ids, read_deposits
    from ringstead.control_data.node_restore import makers_host_steps
    from ringstead.control_data.store_records import KEYRING, read_records
    from ringstead.one_machine.copies import holds_copy
    from ringstead.one_machine.layout import DataDirectory
    from ringstead.settings.cluster_key import load_key_generations
    from ringstead.settings.config import ControllerConfig, ProxyConfig
    from ringstead.settings.master_keys import MasterKeyFile

    proxy = plans.settings_after(backup, ProxyConfig, normal(proxy_file))
    plans.check_cluster(backup, normal(proxy.cluster_key_file))
    key_steps = plans.key_steps(backup, normal(proxy.cluster_key_file))
    steps = [*key_steps]
    if "scheduler" in parts and backup.scheduler:
        path = backup.places.controller_file or proxy_file.with_name("controller.toml")
        if path.exists() or (backup.places.controller_file and proxy.node == backup.node):
            controller = plans.settings_after(backup, ControllerConfig, path)
            if plans.has_saved_database(backup, controller) and holds_copy(DataDirectory(backup.places.folder)):
                click.echo("This is a copy, so the scheduler's records are left out: its database is the original's.")
            else:
                steps.append(plans.scheduler_step(backup, controller, overwrite=overwrite))
        else:
            click.echo("No controller is set up here. On its machine, restore with --only scheduler.")
    if "files" in parts:
        if proxy.node != backup.node:
            raise UsageError(
                f"the files are those of {backup.node}, and this is {proxy.node}; leave them out with --only, "
                "or use `ringstead node restore`"
            )
        steps += plans.file_steps(backup, overwrite=overwrite)
        try:
            steps += list(makers_host_steps(backup))
        except RingsteadError as error:
            click.echo(f"The host is left out, and `ringstead node restore` adds it later: {error}")
    saved = [one for one in backup.records if ("buckets" if one.kind in BUCKET_KINDS else "users") in parts]
    if not saved:
        return steps, ""
    if not all(normal(path).exists() for path in (proxy_file, proxy.cluster_key_file, proxy.ring_file)):
        return steps, "they are kept in the object store"

    async def compare() -> list[Step]:
        generations = load_key_generations(proxy.cluster_key_file).merged(saved_generations(backup))
        async with open_store(proxy) as store:
            if missing := missing_ids(await read_deposits(store), generations):
                raise UsageError(
                    f"the disks need the cluster key {', '.join(missing)}, which this backup lacks; "
                    "run `ringstead finish-restore`"
                )
            present = await read_records(store)
        if key_steps:  # the keyrings can't be compared before those steps, and merging them loses nothing
            present = [one for one in present if one.kind != KEYRING]
        return plans.record_steps(saved, present, MasterKeyFile(proxy).load, overwrite=overwrite)

    try:
        return steps + run_command(compare), ""
    except ClusterDown as error:
        return steps, str(error).partition(";")[0]


def _apply(steps: Sequence[Step], proxy_file: Path) -> None:
    """Carry out the steps of a restore: first those on this machine, then the records of the store."""
    from proxy.store.store import ObjectStore
    from ringstead.commands.access import open_cluster, run_command
    from ringstead.control_data.store_records import write_record
    from ringstead.settings.config import ProxyConfig
    from ringstead.settings.config_file import load
    from ringstead.settings.master_keys import MasterKeyFile

    records: list[SavedRecord] = []
    for step in steps:
        if callable(step.action):
            step.action()
        else:
            records.append(step.action)

    async def write() -> None:
        proxy = load(ProxyConfig, proxy_file)
        async with open_cluster(proxy) as cluster:
            store = ObjectStore(cluster, master_keys=MasterKeyFile(proxy).load)
            with click.progressbar(records, file=sys.stderr) as shown:
                for record in shown:
                    await write_record(store, record)

    if records:
        run_command(write)

"""`ringstead finish-restore`: the one command after every machine of a lost cluster is back."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.backup_source import BackupSource, open_backup_with_key, recovery_key_in, source_options
from ringstead.commands.cloud.volume.backup_survey import allow_unsigned_option, consent_for, survey_for_recovery
from ringstead.commands.control_backup import EXIT_UNFINISHED, backup_title
from ringstead.commands.options import config_option, data_option
from ringstead.commands.output import count_text, safe_text
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from proxy.store.store import ObjectStore
    from ringstead.commands.cloud.client import Controller
    from ringstead.commands.restore.run import Run
    from ringstead.commands.restore.servers import Candidate
    from ringstead.control_data.archive import SavedRecord
    from scheduler.backups.losses import Loss

HOSTS_S_MAX: Final = 180.0
"""How long to wait for hosts. One without disks of the store may never come back."""


@click.command("finish-restore")
@source_options
@click.option(
    "--later-recovery-key-file",
    metavar="FILE",
    help="The recovery key in force, if it is not the backup's. Cluster keys from after the backup need it.  [a prompt]",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(0),
    default=1800,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the nodes, and for each later stage.",
)
@allow_unsigned_option
@click.option("--dry-run", is_flag=True, help="Change nothing. Show the next step, or what is lost.")
@click.option("--yes", is_flag=True, help="Do not ask. This accepts the loss of the blank disks.")
@data_option
@config_option
def finish_restore(
    source: BackupSource,
    later_recovery_key_file: str | None,
    timeout_s: int,
    allow_unsigned: bool,
    dry_run: bool,
    yes: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Finish the restore of a whole cluster.

    It waits for the nodes, accepts the loss of blank disks, restores keys, users and buckets, and makes a controller active.
    Then it lists what is lost, and offers to restore what has a backup. It can be repeated.

    Exit code 3: it has listed something that is left for you.
    """
    from ringstead.commands.access import Target
    from ringstead.commands.restore.run import DryRunEnds, Run
    from ringstead.control_data.restore import check_cluster
    from ringstead.control_data.saved_nodes import members_of

    with open_backup_with_key(source) as (backup, recovery_key):
        click.echo(backup_title(backup))
        if config is None and not (data / "cluster.toml").exists():
            first = "`ringstead node restore` on each machine" if members_of(backup) else "`ringstead restore`"
            raise UsageError(f"{data} holds no cluster; run {first} first, or name the cluster's folder with --data")
        check_cluster(backup, Target(data, config).settings().cluster_key_file)
        run = Run(backup, data.absolute(), config, yes, dry_run, timeout_s, allow_unsigned=allow_unsigned)
        if recovery_key is not None:
            run.recovery_keys.append(recovery_key)
        if later_recovery_key_file is not None:
            run.recovery_keys.append(recovery_key_in(later_recovery_key_file, "--later-recovery-key-file"))
        try:
            records = _restore_control(run)
        except DryRunEnds as end:
            click.echo(f"The next step is: {end} What is lost can be listed only after it.")
            return
        _restore_data(run, records)
    click.echo("\nLeft for you:" if run.left else "The restore is finished. Nothing is left to do.")
    for line in run.left:
        click.echo(safe_text(f"- {line}."))
    if members_of(backup):
        click.echo("The lost machines knew the cluster key. Replace it with `ringstead key cluster rotate`.")
    if run.left:
        click.get_current_context().exit(0 if dry_run else EXIT_UNFINISHED)


def _restore_control(run: Run) -> list[SavedRecord]:
    """Restore the store's records and activate a controller. Return the records as they are afterwards."""
    from proxy.sites.registry import SEALING_PURPOSE
    from proxy.sites.service import Sites
    from proxy.store.encryption.sealing import Sealer
    from proxy.store.store import ObjectStore
    from ringstead.commands.access import Target, open_cluster, run_command
    from ringstead.commands.restore import backup_key, control, keys
    from ringstead.settings.cluster_key import cluster_keys
    from ringstead.settings.master_keys import MasterKeyFile

    proxy = Target(run.data, run.config).settings()

    async def stages() -> list[SavedRecord]:
        async with open_cluster(proxy) as cluster:
            store = ObjectStore(cluster, master_keys=MasterKeyFile(proxy).load)
            await control.await_devices(run, store)
            await keys.check_keys(run, store, proxy.cluster_key_file)
            await control.accept_loss(run, store)
            await keys.restore_keys(run, store, proxy.cluster_key_file)
            await control.write_records(run, store, await control.missing_records(run, store, proxy))
            sites = Sites(store, Sealer(cluster_keys(proxy.cluster_key_file), SEALING_PURPOSE))
            await backup_key.supersede_lost_keys(run, sites)
            if run.backup.scheduler:
                await control.activate_controller(run, store, proxy)
            return await control.present_records(run, store)

    return run_command(stages)


def _restore_data(run: Run, records: Sequence[SavedRecord]) -> None:
    """List what is lost and restore what has a backup. Add what is left for the operator to `run.left`."""
    from ringstead.commands.access import with_store
    from ringstead.commands.cloud.client import CONTROLLER, Controller
    from ringstead.commands.cloud.volume.backup_replicate import with_replicas
    from ringstead.commands.restore import losses
    from ringstead.control_data.bucket_records import lost_buckets

    beside = run.config.with_name(f"{CONTROLLER}.toml") if run.config else None
    controller = Controller(run.data, beside) if run.backup.scheduler else None
    lacks_disks = controller is not None and _await_hosts(run, controller)
    replicas = with_replicas(run.data, run.config, partial(_replicas, run, is_needed=lacks_disks))
    buckets = lost_buckets(run.backup.records, records)
    left = losses.restore_all(run, controller, replicas, buckets)
    run.left = left + run.left
    if with_store(run.data, run.config, _is_schedule_paused):
        run.left.append("The backups of control data are paused: `ringstead backup control resume`")


async def _is_schedule_paused(store: ObjectStore) -> bool:
    from ringstead.control_data.scheduled.records import BackupRecords

    records = BackupRecords(store)
    return await records.schedule() is not None and not (await records.ledger()).active_since_s


def _await_hosts(run: Run, controller: Controller) -> bool:
    """Give the hosts some time to report, and the ring to form. Returns whether a server or volume is lost."""
    from ringstead.commands.access import run_command
    from scheduler.requests.backups import CheckForLosses

    found: list[Loss] = []

    async def doubt() -> str:
        try:
            losses = controller.send(CheckForLosses(), typed=True)
        except UsageError:
            raise
        except RingsteadError as error:  # the controller is starting, or the store is still being filled
            return str(error)
        found[:] = losses.found
        return next(iter(losses.doubts), "")

    with suppress(ClusterDown):  # the list of losses names the doubts that remain
        run_command(lambda: replace(run, wait_s=min(run.wait_s, HOSTS_S_MAX)).wait(doubt, ""))
    return any(each.disk_ids for each in found)


async def _replicas(run: Run, sites: Sites, *, is_needed: bool) -> list[Candidate]:
    """Find the complete backups in the buckets that this cluster replicates them to."""
    from proxy.store.backup_container import backup_links
    from ringstead.commands.restore.servers import Candidate
    from ringstead.services.controller.replica_buckets import open_bucket
    from scheduler.drivers.hypervisor import HypervisorError
    from scheduler.errors import SchedulerError

    candidates = []
    for link in await backup_links(sites.store):
        place = link.target
        if not any(rule.enabled for rule in link.rules):
            resume = f"ringstead backup replicate --to {place} --resume"
            run.left.append(f"The replication of servers' backups is paused, and has no deletions: `{resume}`")
        if not is_needed:
            continue
        try:
            async with open_bucket(sites, place) as bucket:
                survey = await survey_for_recovery(
                    sites.store, bucket, place, run.recovery_keys, allow_unsigned=run.allow_unsigned
                )
        except (HypervisorError, SchedulerError) as error:
            click.echo(safe_text(f"Warning: the backups in {place} can't be listed: {error}"), err=True)
            run.unlisted.append(place)
            continue
        if unread := [each for each in survey.found if each.unread]:
            run.unread[place] = unread
            skipped = count_text(len(unread), "backup")
            click.echo(safe_text(f"Warning: {skipped} in {place} can't be used: {unread[-1].problem}"), err=True)
        if not run.dry_run:
            await survey.keep_keys(survey.found, is_own_bucket=True)
        candidates += [
            Candidate(each.record, place, consent_for(each, survey.allow_unsigned))
            for each in survey.found
            if each.record and not each.problem
        ]
    return candidates

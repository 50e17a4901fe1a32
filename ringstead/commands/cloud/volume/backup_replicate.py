"""`ringstead backup replicate` and `compare`: the backups' copy at another site.

Backups are objects of one container, so a link copies them like a bucket's. These commands need no controller.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict, TypeVar

import click

from ringstead.commands.cloud.options import cloud_command, given
from ringstead.commands.cloud.printing import ColumnsOf, show_list
from ringstead.commands.cloud.volume.backup_encrypt import ensure_recovery_key
from ringstead.commands.cloud.when import when_text
from ringstead.commands.cluster.bucket_compare import compare_link
from ringstead.commands.cluster.bucket_replicate import chosen_link, printable, rate_of, set_link, show, stop_link
from ringstead.commands.cluster.remotes import with_sites
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from proxy.store.bucket_settings.settings import ContainerSettings
    from proxy.store.store import ObjectStore
    from scheduler.backups.replica import Found, ReplicaBucket, Trust

T = TypeVar("T")


class BackupRow(TypedDict):
    """A replicated backup, as `--json` and `print_backups` show it."""

    id: str
    name: str
    project: str
    source_kind: str
    source_id: str
    source_name: str
    created_s: float | None
    state: str
    problem: str
    encrypted: bool | None
    """None if its manifest was not read."""
    only_at_target: NotRequired[bool]


@click.command()
@click.option("--to", "target", metavar="REMOTE/BUCKET", help="The target. There can be several.")
@click.option("--create", is_flag=True, help="Create the target bucket, with versioning and object lock.")
@click.option(
    "--deletions", type=click.Choice(["none", "all"]), help="Whether deleted backups are deleted there too.  [none]"
)
@click.option("--limit", metavar="RATE", help="Bandwidth limit, such as 50MB/s or 100Mbit/s; -1 is no limit.")
@click.option("--storage-class", metavar="CLASS", help="Storage class of the copies.  [the target's default]")
@click.option("--resume/--pause", "enabled", default=None, help="Resume or pause copying.")
@click.option("--stop", is_flag=True, help="Remove the rule. The copies stay.")
@click.option(
    "--wait", is_flag=True, help="Show the progress until the backlog is empty. Exits with 1 if copies have failed."
)
@cloud_command
def replicate(
    target: str | None,
    create: bool,
    deletions: str | None,
    limit: str | None,
    stop: bool,
    wait: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
    **options: Any,
) -> int:
    """Replicate all projects' backups to another site.

    Existing and new backups are copied in the background. Repeat the command to change an option; the others stay. Without
    options it shows the backlog. If backups are encrypted, or there is none yet, it makes and prints a missing recovery key.
    """
    from proxy.store.backup_encryption import BackupEncryption
    from ringstead.commands.access import Target

    changes = given(**options)
    rate = rate_of(limit)
    if deletions is not None:
        changes |= dict.fromkeys(("delete_markers", "deletions"), deletions == "all")
    sets = bool(changes or create or rate is not None)
    if stop and (sets or wait):
        raise UsageError("--stop removes the rule; leave out the other options")
    key_file = Target(data, config).settings().cluster_key_file

    async def run(sites: Sites) -> int:
        source = await _container(sites)
        encryption = BackupEncryption(sites.store)
        if stop:
            await encryption.remember_target(chosen_link(source, target).target)
            await stop_link(sites, source, target, as_json)
            return 0
        if sets or target is not None:
            keeps_default = not as_json and await encryption.may_begin_unasked()  # scripts must go on working
            needs_key = changes.get("enabled", True) and (keeps_default or await encryption.needs_recovery_key())
            if needs_key and as_json:  # it is refused before anything has changed
                await ensure_recovery_key(sites.store, key_file, as_json=True)
            await set_link(sites, source, target, changes, rate, create=create)
            if needs_key:  # after the target has been checked, so that no error hides the key
                await ensure_recovery_key(sites.store, key_file, as_json=False)
        if wait or sets or target is not None:
            await encryption.store_copies()
        await note_plain_backups(sites.store)
        return await show(sites, source, target, wait=wait, as_json=as_json)

    return with_replicas(data, config, run)


async def note_plain_backups(store: ObjectStore) -> None:
    """Say so if new backups are replicated without encryption."""
    from proxy.store.backup_container import backup_links
    from proxy.store.backup_encryption import BackupEncryption

    encryption = BackupEncryption(store)
    if not any(link.enabled for link in await backup_links(store)) or await encryption.is_on():
        return
    remedy = "`ringstead backup encrypt` changes that"
    if await encryption.may_begin_unasked():
        remedy += ", and so does the first start of a new cluster's controller"
    click.echo(f"note: backups are sent without encryption, so the target can read and forge them; {remedy}", err=True)


@click.command()
@click.option("--to", "target", metavar="REMOTE/BUCKET", help="The target, if there are several.")
@click.option("--verify", is_flag=True, help="Also download every block there, and check it.")
@click.option(
    "--objects", is_flag=True, help="Compare each object's ETag and lock instead, as `bucket compare --deep`."
)
@click.option("--repair", is_flag=True, help="Like --objects, and resend missing objects and locks now.")
@cloud_command
def compare(
    target: str | None, verify: bool, objects: bool, repair: bool, data: Path, config: Path | None, as_json: bool
) -> int:
    """Show which backups are complete at the other site.

    Exits with 1 if a backup of this cluster is missing, incomplete or damaged there, or if the recovery key would not
    open it.
    """
    from proxy.store.backup_encryption import BackupEncryption

    if verify and (objects or repair):
        raise UsageError("--verify cannot be combined with --objects or --repair")

    async def run(sites: Sites) -> int:
        source = await _container(sites)
        if not source.links:
            raise UsageError(
                "the backups are not replicated; `ringstead backup replicate --to REMOTE/BUCKET` starts that"
            )
        if repair:
            await BackupEncryption(sites.store).store_copies()
        if objects or repair:
            return await compare_link(sites, source, target, deep=True, repair=repair, as_json=as_json)
        place = chosen_link(source, target).target
        here, there = await survey_both(sites, source, place, verify=verify)
        return _print_comparison(here, there, place, as_json)

    return with_replicas(data, config, run)


async def survey_both(
    sites: Sites, source: ContainerSettings, place: str, *, verify: bool
) -> tuple[list[Found], list[Found]]:
    """Return this cluster's backups, and the target's as a new cluster with the recovery key would find them."""
    from ringstead.services.controller.replica_buckets import LocalBucket, open_bucket
    from ringstead.services.controller.replica_keys import BucketKeys, recovery_obstacles
    from scheduler.backups.replica import NO_KEY, Trust

    local = LocalBucket(sites.store, source.account, source.container)
    keys = BucketKeys(sites.store, local)
    await keys.open(())
    here = await surveyed(local, "this cluster's backups", trust=Trust(keys.find))
    unsigned_ids = {each.id for each in here if each.record and not each.key_id}
    key_ids = {each.id: each.key_id for each in here}

    def is_expected(backup_id: str, key_id: str) -> bool:
        """A recovered backup is complete under the key that it has here."""
        return keys.signs(backup_id, key_id) or key_ids.get(backup_id) == key_id

    async with open_bucket(sites, place) as bucket:
        is_strict = await bucket.expects_signed() or any(each.key_id for each in here)
        trust = Trust(keys.find, lambda backup_id: not is_strict or backup_id in unsigned_ids, is_expected)
        there = await surveyed(bucket, place, verify=verify, trust=trust)
        obstacles = await recovery_obstacles(sites.store, bucket, {each.key_id for each in there if each.key_id})
    for position, each in enumerate(there):
        if each.key_id in obstacles and not each.damage:
            there[position] = replace(each, damage=obstacles[each.key_id], unread=NO_KEY)
    return here, there


def _print_comparison(here: Sequence[Found], there: Sequence[Found], place: str, as_json: bool) -> int:
    """Print the state of each backup at the target. Return the exit code: 1 unless all of `here` are complete there."""
    ours = {each.id for each in here}
    theirs = {each.id for each in there}
    rows = [fields_of(each) | {"only_at_target": each.id not in ours} for each in there]
    missing = [fields_of(each) for each in here if each.id not in theirs]
    rows += [row | {"state": "missing", "problem": "", "only_at_target": False} for row in missing]
    print_backups(rows, as_json)
    complete_count = sum(each.id in ours and not each.problem for each in there)
    if not as_json:
        click.echo(f"{place} has {complete_count:,} of this cluster's {len(ours):,} backups in full")
    return int(complete_count < len(ours))


def with_replicas(data: Path, config: Path | None, work: Callable[[Sites], Awaitable[T]]) -> T:
    """Run work on replica buckets with `with_sites`, and return its result. Its HypervisorError becomes RingsteadError."""
    from scheduler.drivers.hypervisor import HypervisorError

    try:
        return with_sites(data, config, work)
    except HypervisorError as error:
        raise RingsteadError(str(error)) from error


async def surveyed(
    bucket: ReplicaBucket, title: str, *, verify: bool = False, trust: Trust | None = None
) -> list[Found]:
    """Return the backups in a bucket, and show a line of progress meanwhile."""
    from scheduler.backups.replica import Trust, survey

    with Progress() as progress:

        def show_share(done: float) -> None:
            progress.show(f"reading {title}: {done:.0%}")

        return await survey(bucket, show_share, verify=verify, trust=trust or Trust())


def fields_of(found: Found) -> BackupRow:
    """Return the row for a backup. If its manifest is unreadable, ids stand in for the names."""
    record = found.record
    return {
        "id": found.id,
        "name": record.name if record else found.id,
        "project": record.project if record else "",
        "source_kind": record.source_kind.value if record else "",
        "source_id": found.source_id,
        "source_name": record.source_name if record else found.source_id,
        "created_s": record.created_s if record else None,
        "state": found.state,
        "problem": found.problem,
        "encrypted": bool(found.key_id) if record else None,
    }


def print_backups(rows: Sequence[BackupRow], as_json: bool) -> None:
    """Print backups, the oldest first, as JSON or as a table with their problems below it."""
    rows = sorted(rows, key=lambda row: row["created_s"] or 0)
    columns: ColumnsOf[BackupRow] = {
        "NAME": lambda row: printable(row["name"].encode()),
        "PROJECT": lambda row: printable(row["project"].encode()),
        "OF": lambda row: printable(f"{row['source_kind']} {row['source_name']}".strip().encode()),
        "CREATED": lambda row: when_text(row["created_s"]) if row["created_s"] else "",
        "STATE": lambda row: f"{row['state']}, only there" if row.get("only_at_target") else row["state"],
    }
    show_list(rows, columns, as_json=as_json)
    names_by_problem: dict[str, list[str]] = {}
    for row in rows:
        if row["problem"] and not as_json:
            names_by_problem.setdefault(row["problem"], []).append(row["name"])
    for problem, names in names_by_problem.items():
        subject = names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1:,} more"
        click.echo(printable(f"{subject}: {problem}".encode()))


async def _container(sites: Sites) -> ContainerSettings:
    """Return the settings of the container that holds the backups, which is created if it is missing."""
    from proxy.store.backup_container import CONTAINER, create_backup_container
    from proxy.store.data_format import has_format_3
    from proxy.store.model import NoSuchContainer
    from proxy.store.names import RESERVED_ACCOUNT

    if not has_format_3(sites.store.cluster):
        raise UsageError("replication works once all nodes are upgraded; run `ringstead upgrade finish`")
    try:
        return await sites.store.settings(RESERVED_ACCOUNT, CONTAINER)
    except NoSuchContainer:
        await create_backup_container(sites.store)
    return await sites.store.settings(RESERVED_ACCOUNT, CONTAINER)

"""Lists what a restored cluster has lost, offers to restore it, and says what only the operator can do."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.volume.backup_list import every_record
from ringstead.commands.cloud.volume.backup_survey import UNSIGNED_ADVICE
from ringstead.commands.output import count_text, print_table, safe_text
from ringstead.commands.restore import servers
from ringstead.commands.restore.run import Run
from ringstead.commands.restore.servers import Backups, Candidate, RestoreSteps
from ringstead.control_data.bucket_records import LostBucket
from scheduler.backups.losses import Loss, Losses
from scheduler.backups.replica import NO_KEY, UNSIGNED, Found
from scheduler.requests.backups import CheckForLosses
from scheduler.requests.databases import ListDatabases
from scheduler.requests.tasks import ListTasks
from scheduler.tasks.holds import is_held


@dataclass
class LostCloud:
    """What is lost, with what could bring it back.

    buckets      those that have lost objects, but for the databases' repositories
    repositories the lost repositories, by the id of their instance
    replaced     the ids of lost databases that have a successor
    failures     why restores of this run have failed, by id
    """

    losses: Losses
    backups: Backups
    buckets: Sequence[LostBucket]
    repositories: Mapping[str, LostBucket] = field(default_factory=dict)
    replaced: Collection[str] = ()
    failures: dict[str, str] = field(default_factory=dict)

    def can_restore(self, loss: Loss) -> bool:
        """Return whether this run can still restore a loss, or go on with its restore."""
        if loss.kind == "image" or loss.id in self.failures:
            return False
        if loss.kind == "database":
            return loss.id not in self.repositories and loss.id not in self.replaced
        return bool(loss.task_id) or (not loss.obstacle and self.backups.cover(loss))

    def restorable(self) -> list[Loss]:
        """Return what to restore. A volume whose server is restored comes with that."""
        found = [each for each in self.losses.found if self.can_restore(each)]
        whole = {each.id for each in found} | self.failures.keys()
        return [each for each in found if each.server_id not in whole]


def restore_all(
    run: Run, controller: Controller | None, replicas: Collection[Candidate], buckets: Sequence[LostBucket]
) -> list[str]:
    """List the losses, offer to restore them, and return what is left for the operator. Raises RingsteadError."""
    cloud = _survey(controller, replicas, buckets)
    _show(cloud)
    if controller is not None and _offer(run, controller, cloud):
        cloud = replace(_survey(controller, replicas, buckets), failures=cloud.failures)
        if cloud.restorable():  # a host or a storage has begun to answer meanwhile
            run.left.append("More can be restored from backups now: run this command again")
    lacks_backup = any(each.disk_ids and not cloud.backups.cover(each) for each in cloud.losses.found)
    return list(_left_for_operator(controller, cloud, run.unlisted, run.unread if lacks_backup else {}))


def _survey(controller: Controller | None, replicas: Collection[Candidate], buckets: Sequence[LostBucket]) -> LostCloud:
    """Ask the controller what is lost. A cluster without one has only buckets. Raises RingsteadError."""
    if controller is None:
        return LostCloud(Losses(()), Backups((), ()), buckets)
    losses = controller.send(CheckForLosses(), typed=True)
    backups = Backups(every_record(controller), replicas)
    databases = [each for each in losses.found if each.kind == "database"]
    instances = {each.record.id for each in controller.send(ListDatabases(), typed=True)} if databases else set()
    replaced = {each.id for each in databases if servers.restored_id(each) in instances}
    repositories = {each.repository: each for each in buckets if each.repository}
    return LostCloud(losses, backups, [each for each in buckets if not each.repository], repositories, replaced)


def _show(cloud: LostCloud) -> None:
    """Print everything that is lost, with its backup."""
    rows = [[each.kind, each.name, each.project, _backup_text(cloud, each)] for each in cloud.losses.found]
    for bucket in cloud.buckets:
        name = bucket.name if bucket.object_count is None else f"{bucket.name} ({_objects(bucket)})"
        rows.append(["bucket", name, bucket.project, _replicas_text(bucket)])
    for (project, stack), lost in _stacks(cloud.losses.found).items():
        covered = sum(map(cloud.can_restore, lost))
        rows.append(["stack", stack, project, f"for {covered} of its {count_text(len(lost), 'lost resource')}"])
    if rows:
        print_table(["LOST", "NAME", "PROJECT", "BACKUP"], [list(map(safe_text, row)) for row in rows], right=())
    elif not cloud.losses.doubts:
        click.echo("No server, volume, image, database or bucket is lost.")


def _objects(bucket: LostBucket) -> str:
    return count_text(bucket.object_count or 0, "object")


def _replicas_text(bucket: LostBucket) -> str:
    return f"replicated to {', '.join(bucket.targets)}" if bucket.targets else "none"


def _backup_text(cloud: LostCloud, loss: Loss) -> str:
    """Return the cell BACKUP of a loss: what it can be restored from, or how far its restore is."""
    if loss.task_id:
        return "is being restored"
    if loss.id in cloud.replaced:
        return f"restored as {servers.restored_name(loss)}"
    if loss.kind == "database":
        return _replicas_text(cloud.repositories[loss.id]) if loss.id in cloud.repositories else "its repository"
    if loss.kind == "image" or not cloud.backups.cover(loss):
        return "none"
    chosen = cloud.backups.of(loss)
    return str(chosen[loss.needed[0]]) if loss.needed else "it boots from a volume that has survived"


def _stacks(losses: Sequence[Loss]) -> dict[tuple[str, str], list[Loss]]:
    """Group the lost resources that belong to stacks by their project and stack."""
    stacks: dict[tuple[str, str], list[Loss]] = {}
    for loss in (each for each in losses if each.stack):
        stacks.setdefault((loss.project, loss.stack), []).append(loss)
    return stacks


def _offer(run: Run, controller: Controller, cloud: LostCloud) -> bool:
    """Restore what has a backup, if the operator agrees. Returns whether anything was tried. Raises ClusterDown."""
    if not (wanted := cloud.restorable()):
        return False
    kinds = [each.kind for each in wanted]
    counts = " and ".join(count_text(kinds.count(kind), kind) for kind in dict.fromkeys(kinds))
    if not run.agrees(f"Restore {counts}?"):
        advice = f"Restore {counts} from backups: run this command again"
        run.left.append(f"{advice} without --dry-run" if run.dry_run else advice)
        return False

    def work(loss: Loss) -> RestoreSteps:
        if loss.kind == "database":
            return servers.restore_database(controller, loss)
        return servers.restore_in_place(controller, loss, cloud.backups)

    def ended(loss: Loss, error: str) -> None:
        result = f"is being restored as {servers.restored_name(loss)}" if loss.kind == "database" else "is restored"
        if error:
            cloud.failures[loss.id] = error
            result = f"is not restored: {error}"
        click.echo(safe_text(f"{loss.kind} {loss.name} {result}"))

    servers.work_off(controller, [(loss, work(loss)) for loss in wanted], ended)
    return True


def _left_for_operator(
    controller: Controller | None,
    cloud: LostCloud,
    unlisted: Sequence[str] = (),
    unread: Mapping[str, Sequence[Found]] | None = None,
) -> Iterator[str]:
    """Say what the operator has to do, each with its commands. See `Run` for the buckets that may have more backups."""
    for place, backups in (unread or {}).items():
        yield from _unread_advice(place, backups)
    for place in unlisted:
        yield f"{place} may have more backups: check it with `ringstead remote list`, and run this command again"
    for doubt in cloud.losses.doubts:
        yield f"More may be lost, because {doubt}: see `ringstead status`, and run this command again"
    offered = {each.id for each in cloud.restorable()}
    for loss in cloud.losses.found:
        if loss.id not in offered and loss.server_id not in offered:
            yield _advice(cloud, loss, may_have_backup=bool(unlisted or unread))
    for bucket in (each for each in cloud.buckets if each.targets):
        remote, _, there = bucket.targets[0].partition("/")
        refill = f"ringstead bucket replicate {there} --to REMOTE/{bucket.name} --wait"
        yield (
            f"Bucket {bucket.name} lacks objects: at {remote}, run `{refill}`. "
            "From MinIO or AWS, use `ringstead import s3` here"
        )
    for (project, stack), lost in _stacks(cloud.losses.found).items():
        if not all(map(cloud.can_restore, lost)):
            check = _command("stack check", stack, project)
            yield f"Stack {stack} is incomplete: `{check}`, then apply its template again to replace what is lost"
    tasks = controller.send(ListTasks(), typed=True) if controller else ()
    held = [str(task.id) for task in tasks if is_held(task)]
    if held:
        yield f"Tasks that were open at the backup are held ({', '.join(held)}): see `ringstead task list`"


def _unread_advice(place: str, backups: Sequence[Found]) -> Iterator[str]:
    """Say how the backups of a bucket that were not read could be used."""
    if count := sum(each.unread == UNSIGNED for each in backups):
        yield f"{place} has {count_text(count, 'unsigned backup')}: {UNSIGNED_ADVICE}"
    if keyless := [each for each in backups if each.unread == NO_KEY]:
        yield (
            f"{place} has {count_text(len(keyless), 'backup')} that no given key opens: see `ringstead backup recover "
            f"--from {place} --dry-run`, and run this command again with --later-recovery-key-file"
        )


def _advice(cloud: LostCloud, loss: Loss, *, may_have_backup: bool) -> str:
    """Return what the operator can do about a loss that this command can't restore."""
    subject = f"{loss.kind.capitalize()} {loss.name}"
    delete = _command(f"{loss.kind} delete", loss.name, loss.project)
    if loss.id in cloud.failures:
        return f"{subject} is not restored: {cloud.failures[loss.id]}. Then run this command again"
    if loss.kind == "image":
        return f"{subject} has no data: `ringstead image delete {loss.id}`, and upload it again"
    if loss.kind == "database":
        delete = _command("database delete", loss.name, loss.project, "--force")
        if loss.id in cloud.replaced:
            return f"{subject} is restored as {servers.restored_name(loss)}: point its clients there, then `{delete}`"
        if targets := cloud.repositories[loss.id].targets:
            commands = (
                f"`ringstead database recover` and `ringstead database restore {shlex.quote(loss.name)} --as NAME`"
            )
            return f"{subject} has its backups at {targets[0].partition('/')[0]}: run {commands} there, and `{delete}` here"
    elif loss.server_id in cloud.failures:
        return f"{subject} comes back with its server"
    elif loss.obstacle:
        return f"{subject} can't be restored in its place: {loss.obstacle}"
    elif may_have_backup:
        return f"{subject} has no backup among those that could be listed"
    return f"{subject} has no backup: `{delete}`"


def _command(words: str, name: str, project: str, *options: str) -> str:
    """Return a `ringstead` command about one resource, quoted for a shell."""
    return f"ringstead {words} {shlex.join((name, '--project', project, *options))}"

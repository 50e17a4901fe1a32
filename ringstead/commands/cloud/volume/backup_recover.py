"""`ringstead backup recover`: takes backups out of a replica bucket, after the loss of a site or for a drill.

The command reads the manifests and chooses. The controller copies, one task for each backup
(`scheduler.lifecycle.backups.recovery`). Sources take turns, so every server's newest backup comes before the older ones.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.backup_source import given_recovery_key, key_file_option
from ringstead.commands.cloud.client import CONTROLLER, Controller
from ringstead.commands.cloud.options import cloud_command
from ringstead.commands.cloud.volume.backup_replicate import (
    BackupRow,
    fields_of,
    print_backups,
    with_replicas,
)
from ringstead.commands.cloud.volume.backup_survey import (
    UNSIGNED_ADVICE,
    allow_unsigned_option,
    consent_for,
    survey_for_recovery,
)
from ringstead.commands.cluster.bucket_replicate import printable
from ringstead.commands.output import count_text
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.requests.backups import RecoverBackup
from scheduler.requests.tasks import WaitForTask

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from scheduler.answers.as_json.tasks import TaskJson
    from scheduler.backups.replica import Found

TASKS_MAX: Final = 4
POLL_S: Final = 0.5


@click.command()
@click.option("--from", "place", required=True, metavar="[REMOTE/]BUCKET", help="The bucket that has the backups.")
@click.option("--into-project", metavar="NAME", help="Put all backups into this project.")
@click.option("--same-projects", is_flag=True, help="Put each backup into the project of its original name.")
@click.option(
    "--of", "sources", multiple=True, metavar="NAME", help="Only backups of this server or volume; can be repeated."
)
@click.option("--of-project", metavar="NAME", help="Only backups from this project.")
@click.option("--backup", "names", multiple=True, metavar="NAME", help="Only this backup; can be repeated.")
@click.option("--newest", is_flag=True, help="Only the newest good backup of each server or volume.")
@click.option("--dry-run", is_flag=True, help="Only list them, and whether they are complete.")
@key_file_option
@allow_unsigned_option
@cloud_command
def recover(
    place: str,
    into_project: str | None,
    same_projects: bool,
    sources: tuple[str, ...],
    of_project: str | None,
    names: tuple[str, ...],
    newest: bool,
    dry_run: bool,
    recovery_key_file: str | None,
    allow_unsigned: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> int:
    """Copy replicated backups into this cluster.

    Every object is checked, and the bucket is only read. Another cluster's encrypted backups need its recovery key.
    Repeat the command to resume after an interruption. Exits with 1 if
    a backup was skipped.
    """
    from ringstead.services.controller.replica_buckets import open_bucket, open_for_recovery

    if "" in (into_project, of_project):
        raise UsageError("a project's name is empty; `ringstead project list` shows the names")
    has_both = into_project and same_projects
    has_neither = not into_project and not same_projects
    if has_both or (has_neither and not dry_run):
        raise UsageError("say who gets the backups: either --into-project NAME or --same-projects")
    place = place.strip().rstrip("/")

    given_key = given_recovery_key(recovery_key_file)

    async def fetch(sites: Sites) -> tuple[list[Found], bool | None]:
        opener = open_bucket if dry_run else open_for_recovery
        async with opener(sites, place) as bucket:
            await _check_projects(sites, {into_project} if into_project else set())
            survey = await survey_for_recovery(
                sites.store, bucket, place, [given_key] if given_key else [], allow_unsigned=allow_unsigned
            )
        chosen = _chosen(survey.found, place, sources, names, of_project or "")
        if same_projects:
            await _check_projects(sites, {each.record.project for each in chosen if each.record})
        if not dry_run:
            await survey.keep_keys(chosen)
        _note_unsigned(chosen, place)
        return [_owned_by(each, into_project) for each in chosen], survey.allow_unsigned

    found, consent = with_replicas(data, config, fetch)
    beside = config.with_name(f"{CONTROLLER}.toml") if config else None
    controller = Controller(data, beside if beside and beside.exists() else config)
    rows = _Recovery(controller, place, found, consent, newest=newest, dry_run=dry_run).run()
    print_backups(rows, as_json)
    if not (as_json or dry_run) and not all(row["problem"] for row in rows):
        click.echo("next: ringstead backup restore NAME --new-server SERVER --project PROJECT")
    return int(any(row["problem"] for row in rows))


def _chosen(found: list[Found], place: str, sources: Sequence[str], names: Sequence[str], project: str) -> list[Found]:
    """Return the backups that the filters select. Raises UsageError if there is none, or if a name matches none."""
    from scheduler.backups.replica import UNSIGNED, choose

    if not found:
        raise UsageError(f"{place} has no backups; name the bucket that `ringstead backup replicate` has filled")
    chosen = choose(found, sources, names, project)
    unknown = [f"of {short(one)!r}" for one in sources if not choose(found, [one], names, project)]
    unknown += [repr(short(one)) for one in names if not choose(found, sources, [one], project)]
    if unknown or not chosen:
        which = unknown[:1]
        if project:
            which.append(f"in project {short(project)!r}")
        if unread := next((each for each in found if each.unread), None):
            advice = f"; {UNSIGNED_ADVICE}" if unread.unread == UNSIGNED else ""
            raise UsageError(
                f"{place} has no readable backup {' '.join(which)}, but others were not read: {unread.problem}{advice}"
            )
        raise UsageError(f"{place} has no backup {' '.join(which)}; --dry-run without filters lists all")
    return chosen


def _note_unsigned(chosen: Sequence[Found], place: str) -> None:
    """Say that unsigned backups are among the chosen ones, whether they are taken or skipped."""
    from scheduler.backups.replica import UNSIGNED

    if count := sum(each.unread == UNSIGNED for each in chosen):
        click.echo(f"note: {count_text(count, 'unsigned backup')} skipped; {UNSIGNED_ADVICE}", err=True)
    if count := sum(bool(each.record and not each.key_id) for each in chosen):
        counted = count_text(count, "backup")
        click.echo(f"note: {counted} without encryption, which whoever can write to {place} could forge", err=True)
    if count := sum(bool(each.key_id and not each.is_signed) for each in chosen):
        counted = count_text(count, "backup")
        click.echo(f"note: {counted} under the key of another cluster, which could forge such backups", err=True)


async def _check_projects(sites: Sites, projects: set[str]) -> None:
    """Raise UsageError unless these projects exist. Whoever created a missing one later would get its backups."""
    from proxy.identity.user_store import UserStore

    users = UserStore(sites.store)
    if missing := [repr(short(one)) for one in sorted(projects) if not await users.has_project(one)]:
        raise UsageError(f"this cluster has no project {', '.join(missing)}; `ringstead project add` creates one")


def _owned_by(found: Found, project: str | None) -> Found:
    """Return the backup with `project` as its owner, or unchanged without one."""
    return replace(found, record=replace(found.record, project=project)) if found.record and project else found


class _Recovery:
    """One run of the command. `found` has the oldest first. For `consent`, see `RecoverySurvey.allow_unsigned`."""

    def __init__(
        self,
        controller: Controller,
        place: str,
        found: list[Found],
        consent: bool | None,
        *,
        newest: bool,
        dry_run: bool,
    ) -> None:
        self._controller = controller
        self._place = place
        self._consent = consent
        self._newest = newest
        self._dry_run = dry_run
        self._left: dict[str, list[Found]] = defaultdict(list)
        for each in found:
            self._left[each.source_id].append(each)
        self._turns = deque(self._left)
        self._running: deque[tuple[int, Found]] = deque()
        self._rows: list[BackupRow] = []
        self._progress = Progress()

    def run(self) -> list[BackupRow]:
        """Recover the backups, up to TASKS_MAX at a time, and return what became of each one that was tried."""
        with self._progress:
            while self._turns or self._running:
                if self._turns and len(self._running) < TASKS_MAX:
                    source_id = self._turns.popleft()
                    self._begin(self._left[source_id].pop())
                else:
                    self._poll()
        return self._rows

    def _begin(self, found: Found) -> None:
        """Start the task that copies a backup. One that is unusable, refused or here already ends at once."""
        if found.record is None or found.problem or self._dry_run:
            self._end(found, found.state, found.problem)
            return
        try:
            request = RecoverBackup(found.record, self._place, consent_for(found, self._consent))
            work = self._controller.send(request, typed=True)
        except ClusterDown:
            raise
        except RingsteadError as error:
            self._end(found, "refused", str(error))
            return
        found = replace(found, record=work.backup)
        if work.task_id:
            self._running.append((work.task_id, found))
        else:
            self._end(found, "already here", "")

    def _poll(self) -> None:
        """Ask for each running task, and end the backups whose task has. Only the oldest is waited for and shown."""
        for position, (task_id, found) in enumerate(list(self._running)):
            is_oldest = position == 0
            request = WaitForTask(task_id=task_id, within_s=POLL_S if is_oldest else 0)
            task = self._controller.send(request)["task"]
            if task["state"] == "open":
                if is_oldest:
                    self._show(found, task)
                continue
            self._running.remove((task_id, found))
            if task["state"] == "failed":
                self._end(found, "failed", task["error"] or "its task has failed")
            else:
                self._end(found, "recovered", "")

    def _show(self, found: Found, task: TaskJson) -> None:
        """Show how many backups are left, and the progress of this one."""
        waiting = len(self._turns) if self._newest else sum(map(len, self._left.values()))
        line = f"{waiting + len(self._running):,} to go; {fields_of(found)['name']}: {task['progress']:.0%}"
        if task["error"]:
            line += f" (again: {task['error']})"
        self._progress.show(printable(line.encode()))

    def _end(self, found: Found, state: str, problem: str) -> None:
        """Record what became of a backup, and give its source another turn.

        After a problem, its next older backup comes at once. Otherwise that comes last, or with `newest` never.
        """
        self._rows.append(fields_of(found) | {"state": state, "problem": problem})
        if not self._left[found.source_id]:
            return
        if problem:
            self._turns.appendleft(found.source_id)
        elif not self._newest:
            self._turns.append(found.source_id)

"""The operator's commands for the backups of databases: `replicate`, `recover` and `purge`."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.database.text import range_text
from ringstead.commands.cloud.options import cloud_command, owner_option, project_option
from ringstead.commands.cloud.printing import ColumnsOf, print_items
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.cluster.bucket_replicate import POLL_S, print_statuses
from ringstead.commands.cluster.remotes import with_sites
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.requests.databases import PurgeDatabaseRepository, RecoverDatabases

if TYPE_CHECKING:
    from proxy.sites.service import Sites
    from proxy.sites.status import LinkStatus
    from scheduler.answers.as_json.databases import FoundRepositoryJson

_FOUND_COLUMNS: Final[ColumnsOf[FoundRepositoryJson]] = {
    "NAME": lambda each: safe_text(each["repository"]["name"]),
    "PROJECT": lambda each: each["repository"]["project"],
    "BUCKET": lambda each: "replica" if each["repository"]["is_replica"] else "own",
    "STATE": lambda each: each["state"],
    "RESTORABLE": lambda each: range_text(each["repository"]),
}


@click.command()
@click.option("--to", "remote", metavar="REMOTE", help="Another Ringstead cluster, from `ringstead remote add`.")
@click.option("--stop", is_flag=True, help="End replication. The copies stay.")
@click.option("--wait", is_flag=True, help="Wait until the present moments are restorable there. Exits with 1 if not.")
@owner_option
@cloud_command
def replicate(
    remote: str | None, stop: bool, wait: bool, project: str, data: Path, config: Path | None, as_json: bool
) -> int:
    """Replicate the backups of a project's databases to another site.

    Later instances follow within a minute. Without options it shows the backlog.
    """
    if stop and (remote is not None or wait):
        raise UsageError("--stop ends replication; leave out the other options")
    if remote is not None and (not remote or "/" in remote):
        raise UsageError("--to takes only a remote's name; each database gets a bucket of its own there")

    async def run(sites: Sites) -> int:
        """Set or end the project's remote, print the state of its replication, and return the exit code."""
        from proxy.identity.user_store import UserStore
        from proxy.store.data_format import has_format_4
        from ringstead.services.controller.repositories import replication

        if not await UserStore(sites.store).has_project(project):
            raise UsageError(f"there is no project {short(project)!r}; `ringstead project list` shows the names")
        if remote and not has_format_4(sites.store.cluster):
            raise UsageError("databases work once all nodes are upgraded; run `ringstead upgrade finish`")
        if remote or stop:
            await replication.set_remote(sites, project, remote or "")
        target = await replication.remote_of(sites.store, project)
        statuses = await _statuses(sites, project, changes=bool(remote or wait), wait=wait)
        if statuses or as_json:
            print_statuses(statuses, sites.store.now_us(), as_json)
        elif target:
            click.echo(f"new databases of {project} will be replicated to {target}")
        else:
            click.echo(f"the databases of {project} are not replicated; --to REMOTE starts that")
        is_in_sync = bool(target) and all(one.state == "in sync" for one in statuses)
        return 1 if wait and not is_in_sync else 0

    return with_sites(data, config, run)


async def _statuses(sites: Sites, project: str, *, changes: bool, wait: bool) -> list[LinkStatus]:
    """Return the status of each link that replicates a database of the project. With `wait`, once it has caught up.

    With `changes`, first set up the links and tell the other site what is restorable. A wait does all that twice: the
    second round tells the other site what has arrived during the first.
    """
    from ringstead.services.controller.repositories import replication

    async def replicate_now() -> None:
        """Set up the links and tell the other site what is restorable, if the command changes something."""
        if changes:
            problems = await replication.replicate(sites, [project])
            if problems:
                raise RingsteadError(f"{safe_text(problems[0])}; the controller keeps trying, until --stop")

    await replicate_now()
    if not wait:
        return await _read_statuses(sites, project)
    await _await_backlog(sites, project, not_before_us=sites.store.now_us() + replication.CLOCKS_US)
    await replicate_now()
    return await _await_backlog(sites, project, not_before_us=sites.store.now_us())


async def _read_statuses(sites: Sites, project: str) -> list[LinkStatus]:
    """Return the present status of each link that replicates a database of the project."""
    from proxy.sites.status import status_of
    from ringstead.services.controller.repositories import replication

    statuses = []
    for source in await replication.sources_of(sites.store, project):
        statuses += [await status_of(sites.store, source, link) for link in source.links]
    return statuses


async def _await_backlog(sites: Sites, project: str, *, not_before_us: int) -> list[LinkStatus]:
    """Wait until no working link has a backlog and the store's clock has reached a time. Returns the statuses then."""
    from ringstead_common.trio_waiting import polls

    async for _ in polls(math.inf, POLL_S):
        statuses = await _read_statuses(sites, project)
        is_busy = any(one.link.enabled and one.backlog and not one.progress.problem for one in statuses)
        if not is_busy and sites.store.now_us() >= not_before_us:
            break
    return statuses


@click.command()
@project_option
@pass_session
def recover(session: Session, project: str | None) -> int:
    """Find backups in the object store, so that they can be restored.

    Run it at the second site, or after the controller's database was lost or restored. It copies and deletes no backup.
    Exits with 1 if some can't be used.
    """
    found = session.send(RecoverDatabases(project or ""))["answer"]
    if session.as_json:
        click.echo(json.dumps(found))
    elif not found:
        click.echo("the store has no backups of databases")
    else:
        print_items(found, _FOUND_COLUMNS, optional=["BUCKET"])
        for each in found:
            if each["problem"]:
                click.echo(safe_text(f"{each['repository']['bucket']}: {each['problem']}", "red"))
        click.echo("next: ringstead database restore NAME --as NEW --network NETWORK --project PROJECT")
    return 1 if any(each["problem"] for each in found) else 0


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Confirm that the instance can never be restored.")
@owner_command
def purge(session: Session, name: str, yes: bool, project: str) -> None:
    """Delete a deleted instance's backups before their time.

    Its replica at another site stays.
    """
    if not yes:
        raise UsageError(f"a deleted {short(name)!r} could never be restored again; --yes confirms that")
    found = session.send(PurgeDatabaseRepository(name, project))["answer"]
    session.say(found, f"the controller begins to delete the bucket {found['bucket']} within five minutes")


COMMANDS: Final = (replicate, recover, purge)

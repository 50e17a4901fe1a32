"""The operator's commands for the backups of databases: `replicate`, `recover` and `purge`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.database.text import range_text
from ringstead.commands.cloud.narrow_table import narrow_table
from ringstead.commands.cloud.options import cloud_command, owner_option, project_option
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
        return int(wait and (not target or any(one.state != "in sync" for one in statuses)))

    return with_sites(data, config, run)


async def _statuses(sites: Sites, project: str, *, changes: bool, wait: bool) -> list[LinkStatus]:
    """The second round tells the other site what has arrived during the first."""
    import trio

    from proxy.sites.status import status_of
    from ringstead.services.controller.repositories import replication

    store = sites.store
    for is_last in (False, True) if wait else (True,):
        if changes and (problems := await replication.replicate(sites, [project])):
            raise RingsteadError(f"{safe_text(problems[0])}; the controller keeps trying, until --stop")
        began_us = store.now_us() + (0 if is_last else replication.CLOCKS_US)
        while True:
            sources = await replication.sources_of(store, project)
            statuses = [await status_of(store, source, link) for source in sources for link in source.links]
            busy = [one for one in statuses if one.link.enabled and one.backlog and not one.progress.problem]
            if not wait or not (busy or store.now_us() < began_us):
                break
            await trio.sleep(POLL_S)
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
        rows = [
            [safe_text(one["name"]), one["project"], "replica" if one["is_replica"] else "own", state, range_text(one)]
            for one, state in ((each["repository"], each["state"]) for each in found)
        ]
        narrow_table(["NAME", "PROJECT", "BUCKET", "STATE", "RESTORABLE"], rows, ["BUCKET"])
        for each in found:
            if each["problem"]:
                click.echo(safe_text(f"{each['repository']['bucket']}: {each['problem']}", "red"))
        click.echo("next: ringstead database restore NAME --as NEW --network NETWORK --project PROJECT")
    return int(any(each["problem"] for each in found))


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

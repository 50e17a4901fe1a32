"""`ringstead remote`: the other S3 servers that buckets can be replicated to."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, TypeVar

import click

from ringstead.commands.cluster.project_check import check_project
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.commands.remote_server import ACCESS_KEY_VARIABLE as ACCESS_KEY_VARIABLE
from ringstead.commands.remote_server import SECRET_KEY_VARIABLE as SECRET_KEY_VARIABLE
from ringstead.commands.remote_server import remote_server
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.sites.service import Sites

T = TypeVar("T")


@click.group(cls=Group)
def remote() -> None:
    """Other S3 servers, to replicate buckets and backups to."""


@remote.command()
@click.argument("name")
@click.argument("url")
@click.option(
    "--project", "projects", multiple=True, metavar="NAME", help="Its members may use the remote; can be repeated."
)
@click.option("--region", help="The region that requests are signed for.  [from AWS's host name, or us-east-1]")
@click.option("--host-style", is_flag=True, help="Put the bucket's name into the host name, not the path.")
@click.option("--ca-file", type=click.File("rb"), help="Trust these certificates (PEM) instead of the system's.")
@click.option("--replace", is_flag=True, help="Give a remote a new address or new keys. Its projects and backlog stay.")
@data_option
@config_option
def add(
    name: str,
    url: str,
    projects: tuple[str, ...],
    region: str | None,
    host_style: bool,
    ca_file: BinaryIO | None,
    replace: bool,
    data: Path,
    config: Path | None,
) -> None:
    """Add the S3 server at URL as the remote NAME.

    Its keys come from $RINGSTEAD_REMOTE_ACCESS_KEY and $RINGSTEAD_REMOTE_SECRET_KEY, or from a prompt. They are tried, and
    stored encrypted. Without --project, only administrators can use the remote.
    """
    server = remote_server(url, region, ca_file, host_style=host_style)

    async def run(sites: Sites) -> None:
        from proxy.sites.errors import RemoteError

        for project in projects:
            await check_project(sites.store, project)
        try:
            await sites.add_remote(name, server, projects, exists_ok=replace)
        except RemoteError as error:
            message = f"{server.url}: {error}"
            if not error.advice:
                message += "; check the address and the keys" if error.status else "; check the address"
            raise RingsteadError(message) from error

    with_sites(data, config, run)
    click.echo(f"{name} accepts the keys; next: ringstead bucket replicate BUCKET --to {name}/BUCKET")


@remote.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the remotes, and who may use them."""
    remotes = with_sites(data, config, lambda sites: sites.registry.read()).remotes.values()
    if as_json:
        click.echo(json.dumps([{"name": one.name, "url": one.url, "projects": one.projects} for one in remotes]))
    elif not remotes:
        click.echo("there are no remotes; `ringstead remote add NAME URL` adds one")
    else:
        columns = ["NAME", "URL", "OPEN TO"]
        rows = [[one.name, one.url, ", ".join(("administrators", *one.projects))] for one in remotes]
        print_table(columns, rows, left=columns)


@remote.command()
@click.argument("name")
@click.argument("project")
@data_option
@config_option
def allow(name: str, project: str, data: Path, config: Path | None) -> None:
    """Let PROJECT use the remote NAME.

    Its members can then write to every bucket that the remote's keys reach.
    """

    async def run(sites: Sites) -> None:
        await check_project(sites.store, project)
        await sites.set_access(name, project, allowed=True)

    with_sites(data, config, run)
    click.echo(f"{project} may replicate to {name}")


@remote.command()
@click.argument("name")
@click.argument("project")
@data_option
@config_option
def deny(name: str, project: str, data: Path, config: Path | None) -> None:
    """Close the remote NAME to PROJECT.

    Rules that its members have set stop copying.
    """
    with_sites(data, config, lambda sites: sites.set_access(name, project, allowed=False))
    click.echo(f"{project} may no longer replicate to {name}")


@remote.command()
@click.argument("name")
@data_option
@config_option
def remove(name: str, data: Path, config: Path | None) -> None:
    """Forget the remote NAME. The copies there stay."""
    from ringstead.control_data.scheduled.records import BackupRecords

    async def run(sites: Sites) -> None:
        schedule = await BackupRecords(sites.store).schedule()
        if schedule and name and schedule.remote == name:
            raise UsageError(f"the control data is backed up to {name}; change that with `ringstead backup control`")
        await sites.remove_remote(name)

    with_sites(data, config, run)
    click.echo(f"removed {name}")


def with_sites(data: Path, config: Path | None, work: Callable[[Sites], Awaitable[T]]) -> T:
    """Do something with the remotes of a running cluster. Raises RingsteadError."""
    from proxy.sites.errors import RemoteError, SiteError
    from proxy.sites.registry import SEALING_PURPOSE
    from proxy.sites.service import Sites
    from proxy.store.encryption.sealing import Sealer
    from ringstead.commands import access
    from ringstead.settings.cluster_key import cluster_keys

    settings = access.Target(data, config).settings()

    async def run() -> T:
        async with access.open_store(settings) as store:
            try:
                return await work(Sites(store, Sealer(cluster_keys(settings.cluster_key_file), SEALING_PURPOSE)))
            except SiteError as error:
                raise (RingsteadError if isinstance(error, RemoteError) else UsageError)(str(error)) from error

    return access.run_command(run)

"""`ringstead project`: what owns buckets, servers and volumes. The object store keeps the list."""

from __future__ import annotations

import json
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import CONTROLLER, Controller
from ringstead.commands.groups import Group
from ringstead.commands.identities import with_identity
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.commands.running import has_cloud
from ringstead.errors import UsageError
from scheduler.requests.projects import ClearProject


@click.group(cls=Group)
def project() -> None:
    """Add, list, disable and remove projects."""


@project.command()
@click.argument("name")
@click.option("--description", default="", help="What it is for.")
@click.option("--domain", default="default", show_default=True, help="The domain that it belongs to.")
@data_option
@config_option
def add(name: str, description: str, domain: str, data: Path, config: Path | None) -> None:
    """Create a project without users."""
    from proxy.identity.projects import Projects
    from proxy.identity.registry import Project

    with_identity(data, config, lambda identity: Projects(identity).create(Project(name, description, domain=domain)))
    click.echo(f"created project {name}; `ringstead role add` lets users in")


@project.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List all projects."""
    from proxy.identity.projects import Projects

    found = with_identity(data, config, lambda identity: Projects(identity).all())
    if as_json:
        click.echo(json.dumps([asdict(one) for one in found]))
        return
    columns = ("project", "state", "domain", "description")
    rows = [(one.label, one.state, one.domain, one.description) for one in found]
    print_table(columns, rows, left=columns)


@project.command(name="set")
@click.argument("name")
@click.option("--description", help="What it is for.")
@click.option("--enable/--disable", "enabled", default=None, help="Whether its tokens and access keys work.")
@data_option
@config_option
def set_(name: str, data: Path, config: Path | None, **options: Any) -> None:
    """Describe, disable or enable a project. Its data stays and its servers keep running."""
    from proxy.identity.projects import Projects

    changes = {key: value for key, value in options.items() if value is not None}
    if not changes:
        raise UsageError("give --description, --enable or --disable")
    with_identity(data, config, lambda identity: Projects(identity).update(name, **changes))
    click.echo(f"changed project {name}; proxies notice within seconds")


@project.command()
@click.argument("name")
@data_option
@config_option
def remove(name: str, data: Path, config: Path | None) -> None:
    """Remove an empty project with its roles and access keys. Its users stay."""
    import trio

    from proxy.identity.projects import Projects
    from proxy.sites.registry import close_remotes

    with_identity(data, config, lambda identity: Projects(identity).check_deletable(name))
    beside = config.with_name(f"{CONTROLLER}.toml") if config else None
    clear_cloud = None
    if has_cloud(data, config):
        clear = partial(Controller(data, beside).send, ClearProject(name))
        clear()  # refuses a project that has resources, before its deletion begins
        clear_cloud = partial(trio.to_thread.run_sync, clear)
    with_identity(data, config, lambda identity: Projects(identity).delete(name, clear_cloud, close_remotes))
    click.echo(f"removed project {name}")

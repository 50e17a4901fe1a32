"""`ringstead role`: who may do what in which project."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cluster.stack_warnings import naming_stopped_stacks
from ringstead.commands.groups import Group
from ringstead.commands.identities import ROLES, user_id, with_identity
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.identity.identity import Identity


@click.group(cls=Group)
def role() -> None:
    """Roles of users and groups in projects."""


def _assignment_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in (
        config_option,
        data_option,
        click.option("--ldap-group", help="A group of the LDAP server: its DN, or its cn."),
        click.option("--group", help="A group's name in the default domain, or its ID."),
        click.option("--user", help="NAME or PROJECT:NAME."),
        click.option("--project", required=True, help="The project in which the role applies."),
        click.argument("name", type=click.Choice(ROLES, case_sensitive=False)),
    ):
        command = option(command)
    return command


@role.command()
@_assignment_options
def add(name: str, project: str, data: Path, config: Path | None, **holder: Any) -> None:
    """Give a user or group a role. An admin of any project administers the whole cluster."""
    who = with_identity(data, config, lambda identity: _assign(identity, name, project, True, **holder))
    click.echo(f"{who} has the role {name} in {project}{', and administers all projects' if name == 'admin' else ''}")


@role.command()
@_assignment_options
def remove(name: str, project: str, data: Path, config: Path | None, **holder: Any) -> None:
    """Take a role away. Tokens and access keys that exist lose it too."""
    with naming_stopped_stacks(data, config):
        who = with_identity(data, config, lambda identity: _assign(identity, name, project, False, **holder))
    click.echo(f"removed the role {name} in {project} from {who}; proxies notice within seconds")


async def _assign(
    identity: Identity, name: str, project: str, present: bool, user: str, group: str, ldap_group: str
) -> str:
    from proxy.identity.members import Members
    from proxy.identity.profiles import DEFAULT_DOMAIN, LDAP_DOMAIN, ProjectRole
    from proxy.identity.projects import Projects

    if sum(map(bool, (user, group, ldap_group))) != 1:
        raise UsageError("give one of --user, --group and --ldap-group")
    await Projects(identity).get(project)
    members, registry = Members(identity), await identity.registry()
    if user:
        user = await user_id(identity, user, project)
        await members.set_user_role(user, project, ProjectRole(name), present=present)
        return user
    if ldap_group and LDAP_DOMAIN not in registry.domains:
        raise RingsteadError("no LDAP server is set up; set ldap_url in api.toml and restart")
    found = registry.group_named(group or ldap_group, DEFAULT_DOMAIN if group else LDAP_DOMAIN)
    if found is None and ldap_group and present:
        found = await members.create_group(ldap_group, domain=LDAP_DOMAIN)
    found = found or registry.group(group or ldap_group)
    await members.set_group_role(found.id, project, ProjectRole(name), present=present)
    return f"group {found.name}"


@role.command(name="list")
@click.option("--project", help="Only those in this project.")
@click.option("--user", help="Only those of this user, including the roles of their groups.")
@data_option
@config_option
@json_option
def list_(project: str | None, user: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List who has which role."""
    from proxy.identity.members import Members
    from proxy.identity.projects import Projects

    async def read(identity: Identity) -> list[tuple[str, str, str, str]]:
        members = Members(identity)
        if project is not None:
            await Projects(identity).get(project)
        wanted = (await members.user(await user_id(identity, user, project))).user.full_name if user else None
        grants, registry = await members.all_grants(effective=bool(user)), await identity.registry()
        rows = [
            (place, registry.role_name(held), record.user.full_name if record else "", group.name if group else "")
            for place, held, record, group in grants
        ]
        return [row for row in rows if project in (None, row[0]) and wanted in (None, row[2])]

    columns, rows = ("project", "role", "user", "group"), with_identity(data, config, read)
    if as_json:
        click.echo(json.dumps([dict(zip(columns, row, strict=True)) for row in rows]))
    else:
        print_table(columns, rows, left=columns)

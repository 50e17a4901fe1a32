"""`ringstead user`: users of a running cluster, made and removed through the store that keeps them.

Secrets are printed once, when a user is made; no command shows them afterwards. On a command line other
users of the machine can see them, so `--secret-key` and `--password` are read from RINGSTEAD_SECRET_KEY and
RINGSTEAD_PASSWORD as well.
"""

from __future__ import annotations

import json
import os
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from proxy.identity.descriptions import describe as describe
from proxy.identity.descriptions import describe_all, describe_with_roles
from ringstead.commands.cluster.stack_warnings import naming_stopped_stacks
from ringstead.commands.cluster.user_keys import keys, split_name
from ringstead.commands.cluster.user_openrc import openrc
from ringstead.commands.groups import Group
from ringstead.commands.identities import ROLES, naming_namesakes, user_id, with_identity
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.commands.running import PROXY, ask_running
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.identity.identity import Identity
    from proxy.identity.users import NewUser, UserRecord


@click.group(cls=Group)
def user() -> None:
    """Add, list, show and remove users."""


user.add_command(keys)
user.add_command(openrc)


@user.command()
@click.argument("name")
@click.option("--project", help="The user's project.  [one with the user's name]")
@click.option("--admin", is_flag=True, help="Make them an administrator of all projects.")
@click.option("--role", type=click.Choice(ROLES, case_sensitive=False), help="Their role in the project.  [member]")
@click.option("--display-name", default="", help="The display name in S3.")
@click.option("--email", default="", help="Stored with the user.")
@click.option("--access-key", help="An S3 access key; generated unless given.")
@click.option("--secret-key", envvar="RINGSTEAD_SECRET_KEY", help="Its secret key.")
@click.option(
    "--password", envvar="RINGSTEAD_PASSWORD", help="For Swift, OpenStack and the console; generated unless given."
)
@click.option("--renew", is_flag=True, hidden=True, help="If the user exists, set their password and access key.")
@data_option
@config_option
@json_option
def add(
    name: str,
    project: str | None,
    data: Path,
    config: Path | None,
    as_json: bool,
    **details: Any,
) -> None:
    """Create a user, and print their keys and password. NAME may be PROJECT:NAME."""
    from proxy.identity.profiles import ProjectRole
    from ringstead.commands.access import Target, open_identity, run_command

    if role := details.get("role"):
        if details["admin"] and role != "admin":
            raise UsageError(f"--admin and --role {role} contradict each other")
        details["role"] = ProjectRole(role)
    alone = project is None and ":" not in name and not details["admin"] and role != "admin"
    project, name = split_name(name, project)
    renew = details.pop("renew")
    settings = Target(data, config).settings()

    async def run() -> NewUser:
        from proxy.identity.users import UserExists

        async with open_identity(settings) as identity:
            try:
                return await identity.add_user(project, name, **details)
            except UserExists:
                if not renew:
                    raise
                return await _renew(identity, f"{project}:{name}", **details)

    made = run_command(run)
    if as_json:
        click.echo(json.dumps(describe_new(made)))
        return
    click.echo(f"user         {made.user.full_name}")
    click.echo(f"access key   {made.access_key}")
    click.echo(f"secret key   {made.secret_key}")
    click.echo(f"password     {made.password}")
    if alone:
        other = os.environ.get("RINGSTEAD_PROJECT") or "admin"
        click.echo(
            f"note: {name} is in a project of their own, and cannot use other projects' buckets; "
            f"`ringstead user add {name} --project {other}` adds a user to the project {other}",
            err=True,
        )


@user.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List all users."""
    answer = ask_running(data, config, PROXY, "users")
    users = answer["users"] if answer else with_identity(data, config, describe_all)
    if as_json:
        click.echo(json.dumps(users))
        return
    columns = ("USER", "ACCESS KEYS")
    print_table(columns, [(_with_notes(one), " ".join(one["access_keys"])) for one in users], left=columns)


def _with_notes(user: dict[str, Any]) -> str:
    notes = "  (admin)" if user["admin"] else "  (IAM)" if user["iam"] else ""
    notes += f"  (renamed to {user['renamed_to']})" if "renamed_to" in user else ""
    return f"{user['user']}{notes}{'' if user['enabled'] else '  (disabled)'}"


@user.command()
@click.argument("name")
@click.option("--project", help="The user's project, unless NAME is PROJECT:NAME.")
@data_option
@config_option
@json_option
def show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show one user (no secrets)."""
    full_name = ":".join(split_name(name, project))

    async def read(identity: Identity) -> dict[str, Any]:
        record = await identity.record(full_name if project else await user_id(identity, name))
        return describe_with_roles(record, await identity.registry())

    found = with_identity(data, config, read)
    if as_json:
        click.echo(json.dumps(found))
        return
    for key, value in found.items():
        click.echo(f"{key.replace('_', ' '):<14}{' '.join(value) if isinstance(value, list) else value}")


@user.command()
@click.argument("name")
@click.option("--project", help="The user's project, unless NAME is PROJECT:NAME.")
@data_option
@config_option
def remove(name: str, project: str | None, data: Path, config: Path | None) -> None:
    """Remove a user. The project's data stays. It names the stacks that stop scaling and healing."""
    from proxy.identity.members import Members

    full_name = ":".join(split_name(name, project))

    async def delete(identity: Identity) -> None:
        async with naming_namesakes(identity, full_name):
            await Members(identity).delete_user(full_name)

    with naming_stopped_stacks(data, config):
        with_identity(data, config, delete)
    click.echo(f"removed {full_name}; proxies notice within seconds")


@user.command(name="set")
@click.argument("name")
@click.option("--enable/--disable", "enabled", default=None, help="Whether their password and access keys work.")
@click.option("--new-password", is_flag=True, help="Ask for a new password, or take $RINGSTEAD_PASSWORD.")
@click.option("--email", help="Stored with the user.")
@click.option("--default-project", help="Where they log in unless they name a project.")
@data_option
@config_option
def set_(name: str, new_password: bool, data: Path, config: Path | None, **given: Any) -> None:
    """Change the user NAME (or PROJECT:NAME). Disabling and a new password end their tokens."""
    from proxy.identity.members import Members

    changes = {key: value for key, value in given.items() if value is not None}
    if new_password:
        changes["password"] = os.environ.get("RINGSTEAD_PASSWORD") or click.prompt(
            "New password", hide_input=True, confirmation_prompt=True, err=True
        )
    if not changes:
        raise UsageError("give --enable, --disable, --new-password, --email or --default-project")

    async def change(identity: Identity) -> UserRecord:
        return await Members(identity).update_user(await user_id(identity, name), **changes)

    with naming_stopped_stacks(data, config) if changes.get("enabled") is False else nullcontext():
        changed = with_identity(data, config, change)
    click.echo(f"changed {changed.user.full_name}; proxies notice within seconds")


@user.command("reset-second-factor")
@click.argument("name")
@click.option("--project", help="The user's project, unless NAME is PROJECT:NAME.")
@data_option
@config_option
def reset_second_factor(name: str, project: str | None, data: Path, config: Path | None) -> None:
    """Remove a user's second factor. They can then sign in to the web console with the password alone."""
    from proxy.identity.console_profiles import ConsoleProfile, ConsoleProfiles
    from ringstead.commands.access import Target, open_identity, run_command
    from ringstead.settings.cluster_key import cluster_keys

    full_name = ":".join(split_name(name, project))
    settings = Target(data, config).settings()

    async def run() -> None:
        async with open_identity(settings) as identity, naming_namesakes(identity, full_name):
            profiles = ConsoleProfiles(identity.store, cluster_keys(settings.cluster_key_file))
            await profiles.change(await identity.show_user(full_name), ConsoleProfile.reset)

    run_command(run)
    click.echo(f"{full_name} has no second factor now, and is signed out of the web console")


def describe_new(made: NewUser) -> dict[str, Any]:
    """A user just made, secrets included."""
    return {
        **describe(made.user),
        "access_key": made.access_key,
        "secret_key": made.secret_key,
        "password": made.password,
    }


async def _renew(identity: Any, full_name: str, **details: Any) -> NewUser:
    """The user is there: give them this password and this key."""
    from proxy.identity.users import NewUser

    await identity.set_password(full_name, details["password"])
    access_key, secret_key = await identity.add_access_key(full_name, details["access_key"], details["secret_key"])
    return NewUser(await identity.show_user(full_name), access_key, secret_key, details["password"])

"""`ringstead user key`: access keys of users, each with restrictions and an expiry of its own.

Each program gets its own key, which can be revoked without affecting the others. Only `add` needs the user's name, because
an access key is unique in the cluster.
"""

from __future__ import annotations

import json
import shlex
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.figures import parse_expiry
from ringstead.commands.groups import Group
from ringstead.commands.identities import naming_namesakes
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.identity.access_keys import AccessKey, KeyLimits
    from proxy.identity.users import User


@click.group(name="key", cls=Group)
def keys() -> None:
    """Add, list, disable and remove access keys of users."""


@keys.command()
@click.argument("name")
@click.option("--project", help="The user's project, unless NAME is PROJECT:NAME.")
@click.option("--for-project", default="", help="The project that the key acts in.  [the user's default project]")
@click.option("--note", default="", help="What the key is for.")
@click.option("--read-only", is_flag=True, help="Allow only reading and listing.")
@click.option("--bucket", "buckets", multiple=True, metavar="BUCKET", help="Only objects of this bucket. Repeatable.")
@click.option(
    "--prefix", "prefixes", multiple=True, metavar="PREFIX", help="Only objects with this prefix. Repeatable."
)
@click.option("--expires", metavar="WHEN", help="When the key expires: 30d, 12h, 2027-01-31 (UTC).  [never]")
@click.option("--access-key", help="The access key.  [generated]")
@click.option("--secret-key", envvar="RINGSTEAD_SECRET_KEY", help="Its secret key.")
@data_option
@config_option
@json_option
def add(
    name: str,
    project: str | None,
    for_project: str,
    note: str,
    read_only: bool,
    buckets: tuple[str, ...],
    prefixes: tuple[str, ...],
    expires: str | None,
    access_key: str | None,
    secret_key: str | None,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Create an access key and print its secret.

    NAME is the user, also written PROJECT:NAME. --bucket only limits the key: the user needs access to that bucket.
    """
    from proxy.s3.key_reach import key_warnings
    from ringstead.commands.access import Target, open_identity, run_command

    full_name = ":".join(split_name(name, project))
    limits = _limits(read_only, buckets, prefixes)
    expires_us = 0 if expires is None else int(parse_expiry(expires, time.time()) * 1_000_000)
    settings = Target(data, config).settings()

    async def run() -> tuple[AccessKey, str, list[str]]:
        async with open_identity(settings) as identity, naming_namesakes(identity, full_name):
            made, secret = await identity.add_access_key(
                full_name, access_key, secret_key, note=note, expires_us=expires_us, limits=limits, project=for_project
            )
            all_of_them = await identity.list_access_keys(full_name)
            warnings = await key_warnings(identity, made, for_admin=True) if buckets else []
            return next(one for _, one in all_of_them if one.access_key == made), secret, warnings

    made, secret, warnings = run_command(run)
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)
    shown = describe_key(full_name, made, time.time())
    if as_json:
        click.echo(json.dumps(shown | {"secret_key": secret}))
        return
    click.echo(f"user         {full_name}")
    click.echo(f"access key   {made.access_key}")
    click.echo(f"secret key   {secret}")
    click.echo(f"restrictions {limits_text(shown)}")
    click.echo(f"expires      {shown['expires'] or 'never'}")
    click.echo()
    click.echo(f"export AWS_ACCESS_KEY_ID={shlex.quote(made.access_key)}")
    click.echo(f"export AWS_SECRET_ACCESS_KEY={shlex.quote(secret)}")


@keys.command(name="list")
@click.argument("name", required=False)
@click.option("--project", help="The user's project, unless NAME is PROJECT:NAME.")
@data_option
@config_option
@json_option
def list_(name: str | None, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List the access keys of one user or all users."""
    from ringstead.commands.access import Target, open_identity, run_command

    if name is None and project is not None:
        raise UsageError("--project needs the NAME of a user")
    full_name = None if name is None else ":".join(split_name(name, project))
    settings = Target(data, config).settings()

    async def run() -> list[tuple[User, AccessKey]]:
        async with open_identity(settings) as identity, naming_namesakes(identity, full_name or ""):
            return await identity.list_access_keys(full_name)

    now_s = time.time()
    shown = [describe_key(user.full_name, one, now_s) for user, one in run_command(run)]
    if as_json:
        click.echo(json.dumps(shown))
        return
    columns = ("user", "access key", "state", "expires", "restrictions", "note")
    rows = [
        (one["user"], one["access_key"], one["state"], one["expires"] or "never", limits_text(one), one["note"])
        for one in shown
    ]
    print_table(columns, rows, left=columns)


@keys.command()
@click.argument("access_key")
@data_option
@config_option
def disable(access_key: str, data: Path, config: Path | None) -> None:
    """Refuse an access key until it is enabled again."""
    click.echo(f"disabled {access_key} of {_switch(access_key, data, config, True)}; proxies notice within seconds")


@keys.command()
@click.argument("access_key")
@data_option
@config_option
def enable(access_key: str, data: Path, config: Path | None) -> None:
    """Accept a disabled access key again."""
    click.echo(f"enabled {access_key} of {_switch(access_key, data, config, False)}; proxies notice within seconds")


@keys.command()
@click.argument("access_key")
@data_option
@config_option
def remove(access_key: str, data: Path, config: Path | None) -> None:
    """Remove an access key; the user stays."""
    from ringstead.commands.access import Target, open_identity, run_command

    settings = Target(data, config).settings()

    async def run() -> str:
        async with open_identity(settings) as identity:
            owner = await identity.owner_of_access_key(access_key)
            await identity.remove_access_key(owner, access_key)
            return owner

    click.echo(f"removed {access_key} of {run_command(run)}; proxies notice within seconds")


def _switch(access_key: str, data: Path, config: Path | None, disabled: bool) -> str:
    """Disable or enable a key, and return its user."""
    from ringstead.commands.access import Target, open_identity, run_command

    settings = Target(data, config).settings()

    async def run() -> str:
        async with open_identity(settings) as identity:
            owner = await identity.owner_of_access_key(access_key)
            await identity.switch_access_key(owner, access_key, disabled=disabled)
            return owner

    return run_command(run)


def split_name(name: str, project: str | None) -> tuple[str, str]:
    """(project, user) of NAME, PROJECT:NAME, or NAME with --project. Raises UsageError where the two disagree."""
    before, colon, after = name.partition(":")
    if not colon:
        return (project or name), name
    if project is not None and project != before:
        raise UsageError(f"{name} names the project {before}, and --project says {project}")
    return before, after


def _limits(read_only: bool, buckets: tuple[str, ...], prefixes: tuple[str, ...]) -> KeyLimits | None:
    """The key's limits; None if the options restrict nothing. Raises UsageError."""
    from proxy.identity.access_keys import KeyLimits

    if not (read_only or buckets or prefixes):
        return None
    try:
        return KeyLimits(
            read_only, tuple(bucket.encode() for bucket in buckets), tuple(prefix.encode() for prefix in prefixes)
        )
    except UnicodeEncodeError:
        raise UsageError("names of buckets and objects must be UTF-8") from None
    except ValueError as error:
        raise UsageError(str(error)) from error


def describe_key(full_name: str, one: AccessKey, now_s: float) -> dict[str, Any]:
    """An access key for programs, without its secret."""
    limits = one.limits
    expired = one.has_expired(now_s * 1_000_000)
    return {
        "user": full_name,
        "access_key": one.access_key,
        "project": one.project or full_name.partition(":")[0],
        "note": one.note,
        "state": "disabled" if one.disabled else "expired" if expired else "active",
        "created": _moment(one.created_us),
        "expires": _moment(one.expires_us),
        "read_only": limits is not None and limits.read_only,
        "buckets": [bucket.decode() for bucket in limits.buckets] if limits else [],
        "prefixes": [prefix.decode() for prefix in limits.prefixes] if limits else [],
        **({"policy": json.loads(one.policy)} if one.policy else {}),
    }


def limits_text(shown: dict[str, Any]) -> str:
    parts = ["read-only"] if shown["read_only"] else []
    if "policy" in shown:
        parts.append("own policy")
    if not shown["user"].startswith(f"{shown['project']}:"):
        parts.append(f"project {shown['project']}")
    if shown["buckets"]:
        parts.append(f"buckets {' '.join(shown['buckets'])}")
    if shown["prefixes"]:
        parts.append(f"prefixes {' '.join(shown['prefixes'])}")
    return "; ".join(parts) or "none"


def _moment(moment_us: int) -> str | None:
    """A time as ISO 8601 in UTC; None for 0."""
    return datetime.fromtimestamp(moment_us / 1e6, UTC).isoformat(timespec="seconds") if moment_us else None

"""`ringstead pool` and `reconcile`: the pools, and whether they run what is recorded."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.infrastructure.pool_check import pool_check
from ringstead.commands.cloud.logins import FILE, read_password, verify_setting
from ringstead.commands.cloud.options import combined
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import zone_text
from ringstead.errors import UsageError
from scheduler.requests.pools import AddPool, ListPools, Reconcile, RemovePool, SetPool

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import PoolJson

PASSWORD_VARIABLE: Final = "RINGSTEAD_POOL_PASSWORD"


@click.group(cls=Group, commands=[pool_check])
def pool() -> None:
    """Pools of hosts."""


_login_options = combined(
    click.option("--password-file", type=FILE, help=f"File with its password.  [${PASSWORD_VARIABLE}, or asked for]"),
    click.option(
        "--fingerprint",
        "pins",
        multiple=True,
        metavar="SHA256",
        help="Trust this certificate, as openssl prints it. The master's is enough.",
    ),
    click.option("--ca-file", type=FILE, help="Trust these authorities, instead of the system's."),
    click.option(
        "--insecure", is_flag=True, help="Do not verify its certificate. An eavesdropper can read the password."
    ),
)


@pool.command(name="add")
@click.argument("name")
@click.argument("url")
@click.option("--zone", metavar="ZONE", help="The zone of a XenAPI pool: z2, or r3z2 in region 3.")
@click.option("--user", help="The user of a XenAPI pool.  [default: root]")
@_login_options
@pass_session
def pool_add(
    session: Session,
    name: str,
    url: str,
    zone: str | None,
    user: str | None,
    password_file: Path | None,
    pins: tuple[str, ...],
    ca_file: Path | None,
    insecure: bool,
) -> None:
    """Add the pool at URL. Its hosts and SRs enter the topology.

    A XenAPI pool's URL is https://HOST of any of its hosts; it needs --zone and a password. libvirt://cluster is the pool
    of this cluster's compute nodes, and takes neither.
    """
    from scheduler.drivers.table import is_own_nodes

    verify = verify_setting(pins, ca_file, insecure) or "system"
    if is_own_nodes(url):
        password = _password(name, password_file) if password_file else ""
    elif zone is None:
        raise UsageError("a XenAPI pool is in an availability zone: give --zone z2")
    else:
        user = "root" if user is None else user
        password = _password(name, password_file)
    answer = session.send(AddPool(name, url, user or "", password, zone or "", verify))
    found = answer["pool"]
    where = f" in {zone_text(found['zone'])}" if found["zone"] else ""
    session.say(answer, f"pool {name}: {found['hosts']} hosts{where}, {found['vms']} VMs")


def _password(name: str, file: Path | None) -> str:
    return read_password(f"password of pool {name}", file, PASSWORD_VARIABLE, "--password-file")


_COLUMNS: ColumnsOf[PoolJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "ZONE": lambda each: zone_text(each["zone"]),
    "URL": lambda each: each["url"],
    "VERIFY": lambda each: each["verify"].partition(":")[0],
    "STATE": lambda each: each["state"],
    "HOSTS": lambda each: each["hosts"],
    "VMS": lambda each: each["vms"],
    "VERSION": lambda each: each["version"],
    "PROBLEM": lambda each: each["problem"],
}
pool_list = list_command(
    pool,
    ListPools,
    "List pools.",
    lambda answer: answer["pools"],
    _COLUMNS,
    options=[],
    right=["HOSTS", "VMS"],
)


@pool.command(name="set")
@click.argument("name")
@click.option("--url", metavar="URL", help="Reach it at this address: https://HOST of any of its hosts.")
@click.option("--user", help="Log in as this user. Needs the password too.")
@click.option("--password", "new_password", is_flag=True, help=f"Ask for a new password, or take ${PASSWORD_VARIABLE}.")
@_login_options
@click.option("--system-ca", is_flag=True, help="Trust the system's authorities.")
@click.option(
    "--network",
    "pairs",
    multiple=True,
    metavar="NAME=THERE",
    help="The network that other pools call NAME is called THERE in this one; NAME= removes the mapping. May be repeated.",
)
@pass_session
def pool_set(
    session: Session,
    name: str,
    url: str | None,
    user: str | None,
    new_password: bool,
    password_file: Path | None,
    pins: tuple[str, ...],
    ca_file: Path | None,
    insecure: bool,
    system_ca: bool,
    pairs: tuple[str, ...],
) -> None:
    """Change a pool's address, login, certificates or network names.

    A new login is tried first, and stored only if the same pool accepts it. What is not given stays as it is.
    """
    networks = {}
    for pair in pairs:
        known, sign, there = pair.partition("=")
        if not known or not sign:
            raise UsageError(f"--network {pair!r}: write NAME=THERE")
        networks[known] = there
    verify = verify_setting(pins, ca_file, insecure, system_ca)
    # The variable alone changes the password, but naming networks must not fail because it is set for another pool.
    only_networks = bool(networks) and url is None and verify is None
    from_variable = PASSWORD_VARIABLE in os.environ and not only_networks
    wants_password = new_password or from_variable or password_file is not None or user is not None
    password = _password(name, password_file) if wants_password else None
    request = SetPool(name, networks, url, user, password, verify)
    if request == SetPool(name):
        raise UsageError("nothing to set: give --url, --user, --password, --fingerprint or --network; see --help")
    answer = session.send(request)
    session.say(answer, f"pool {name} is set")


pool_remove = delete_command(
    pool,
    RemovePool,
    "Remove a pool that holds nothing of this cluster. Its other VMs are not touched.",
    options=[],
    verb="remove",
    done="removed",
)


@click.command()
@click.option("--fix", is_flag=True, help="Repair the differences where possible.")
@pass_session
def reconcile(session: Session, fix: bool) -> None:
    """Compare the database with the pools.

    Each difference is seen twice, a moment apart, before it is reported. What is not this cluster's is listed as
    foreign and never touched, copies of its servers included. Exit code 1 if differences are left.
    """
    answer = session.send(Reconcile(fix))
    found = answer["differences"]
    left = [each for each in found if not each["mended"]]
    if session.as_json:
        click.echo(json.dumps(answer))
    else:
        for name in answer["silent_pools"]:
            click.echo(f"pool {name} does not answer; its contents were not compared")
        if not found:
            click.echo("the database matches the pools")
        for each in found:
            end = "mended" if each["mended"] else each["obstacle"] or _prospect(each["remedy"])
            click.echo(f"{each['kind']}: {each['text']} [{end}]")
        for foreign in answer["foreign"]:
            what = f"{foreign['noun']} {foreign['name']} ({foreign['uuid']}) in {foreign['pool']}"
            if foreign["copy_of"]:
                what += f", a copy of {foreign['copy_of']}"
            click.echo(f"foreign: {what} [left alone]")
    if left:
        click.get_current_context().exit(1)


def _prospect(remedy: str) -> str:
    """Return what `--fix` would do about a difference with this remedy, or that it is left for the operator."""
    from scheduler.lifecycle.observed.reconcile import Remedy

    return f"left {remedy}" if remedy == Remedy.LOOK.value else f"--fix would {remedy}"

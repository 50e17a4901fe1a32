"""`ringstead volume storage add`, `set` and `remove`: the storage of libvirt hosts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.logins import read_password
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.options import F
from ringstead.errors import UsageError
from scheduler.requests.base import Request
from scheduler.requests.storage import AddStorage, RemoveStorage, SetDefaultStorage, SetStorage, ShowDefaultStorage

if TYPE_CHECKING:
    from scheduler.drivers.storage import StorageOutcome


SECRET_VARIABLE: Final = "RINGSTEAD_STORAGE_SECRET"

_tags = click.option("--tag", "tags", multiple=True, metavar="TAG", help="Usable as a volume type; may be repeated.")
_hosts = click.option(
    "--host", "hosts", multiple=True, metavar="HOST", help="Only on this host; may be repeated.  [all, also later ones]"
)


def _secret_file(what: str) -> Callable[[F], F]:
    """Return the option `--secret-file`, whose help says `what` the file has."""
    return click.option(
        "--secret-file",
        type=click.Path(dir_okay=False, path_type=Path),
        help=f"File with {what}.  [${SECRET_VARIABLE}, or asked for]",
    )


def _secret(name: str, file: Path | None) -> str:
    return read_password(f"secret of storage {name}", file, SECRET_VARIABLE, "--secret-file")


@click.group(cls=Group)
def add() -> None:
    """Add storage to libvirt hosts. Each host that answers tries it first."""


@add.command()
@click.argument("name")
@click.argument("path")
@click.option("--host", required=True, metavar="HOST", help="The host that has the folder.")
@_tags
@pass_session
def directory(session: Session, host: str, **wanted: Any) -> None:
    """A folder on one host, such as the mount point of another disk."""
    _add(session, "directory", hosts=(host,), **wanted)


@add.command()
@click.argument("name")
@click.argument("path")
@_hosts
@_tags
@pass_session
def shared(session: Session, **wanted: Any) -> None:
    """A shared folder, such as an NFS export. Mount it at PATH on the hosts first."""
    _add(session, "shared", **wanted)


@add.command()
@click.argument("name")
@click.option("--portal", required=True, metavar="HOST[:PORT]", help="Where the target listens.")
@click.option("--target", required=True, metavar="IQN", help="The target's name.")
@click.option("--lun", required=True, type=int, help="The LUN's number.")
@click.option("--initiator", default="", metavar="IQN", help="The name under which all hosts log in.")
@click.option("--user", default="", help="Log in with CHAP as this user.")
@_secret_file("the CHAP password")
@_hosts
@_tags
@pass_session
def iscsi(session: Session, portal: str, secret_file: Path | None, **wanted: Any) -> None:
    """An empty iSCSI LUN, which is divided into volumes."""
    secret = _secret(wanted["name"], secret_file) if wanted["user"] or secret_file else ""
    _add(session, "iscsi", addresses=(portal,), secret=secret, **wanted)


@add.command()
@click.argument("name")
@click.option("--monitor", "addresses", required=True, multiple=True, metavar="HOST[:PORT]", help="May be repeated.")
@click.option("--ceph-pool", required=True, metavar="NAME", help="The Ceph pool that gets the images.")
@click.option("--user", required=True, help="The cephx user.")
@_secret_file("the user's key")
@_hosts
@_tags
@pass_session
def ceph(session: Session, user: str, secret_file: Path | None, **wanted: Any) -> None:
    """A Ceph pool, in which each volume is an RBD image."""
    _add(session, "ceph", user=user.removeprefix("client."), secret=_secret(wanted["name"], secret_file), **wanted)


def _add(session: Session, kind: str, **wanted: Any) -> None:
    """Add storage of a kind to the hosts, and print the result. `wanted` has the other fields of its `StorageSpec`."""
    from scheduler.drivers.storage import StorageKind, StorageSpec

    _change(session, AddStorage(StorageSpec(kind=StorageKind(kind), **wanted)), "added on")


@click.command(name="set")
@click.argument("name")
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Replaces its tags; may be repeated. '' removes all.")
@click.option(
    "--address", "addresses", multiple=True, metavar="HOST[:PORT]", help="Replaces its portal or its monitors."
)
@click.option("--user", help="Log in as this user. Needs the secret too.")
@_secret_file("a new CHAP password or cephx key")
@click.option("--repair", is_flag=True, help="Restore the damaged label of an iSCSI LUN from its second copy.")
@pass_session
def set_(
    session: Session,
    name: str,
    tags: tuple[str, ...],
    addresses: tuple[str, ...],
    user: str | None,
    secret_file: Path | None,
    repair: bool,
) -> None:
    """Change a storage's tags, or how hosts reach it."""
    from scheduler.drivers.storage import StorageChange

    secret = None
    if user or secret_file:
        secret = _secret(name, secret_file)
    elif user == "":  # the secret is removed with its user
        secret = ""
    new_tags = tuple(filter(None, tags)) if tags else None
    change = StorageChange(new_tags, addresses or None, user, secret, repair)
    if change == StorageChange():
        raise UsageError("nothing to set: give --tag, --address, --user, --secret-file or --repair")
    _change(session, SetStorage(name, change), "changed on")


@click.command()
@click.argument("name")
@pass_session
def remove(session: Session, name: str) -> None:
    """Remove unused storage from its hosts. Nothing on it is deleted."""
    _change(session, RemoveStorage(name), "removed from")


@click.command()
@click.argument("storage", required=False, type=click.Choice(["ring", "shared-or-local", "automatic"]))
@pass_session
def default(session: Session, storage: str | None) -> None:
    """Show or set where new disks go that name no storage.

    `automatic` means the ring unless the cluster has shared storage. Existing disks stay where they are.
    """
    found = session.send(SetDefaultStorage(storage) if storage else ShowDefaultStorage(), typed=True)
    where = "on the ring" if found.is_ring else "on shared storage if there is room, and otherwise on local storage"
    session.say(asdict(found), f"default storage: {found.choice}; new disks go {where}")


def _change(session: Session, request: Request[StorageOutcome], done: str) -> None:
    """Send a change of storage, and print the hosts on which it was `done`, and those that get it later."""
    outcome = session.send(request, typed=True)
    text = f"storage {outcome.name}: {done} {', '.join(outcome.hosts) or 'no host yet'}"
    if outcome.absent_hosts:
        text += f"\nthese hosts do not answer, and get the change when they return: {', '.join(outcome.absent_hosts)}"
    session.say(asdict(outcome), text)


COMMANDS: Final = (add, set_, remove, default)

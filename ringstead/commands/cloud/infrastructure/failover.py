"""`ringstead controller`: which controller is active, the mode of failover, and letting a standby take over."""

from __future__ import annotations

import json
from typing import Any, Final

import click

from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead_common.waiting import pause

RETRY_S: Final = 0.5


@click.group(cls=Group)
def controller() -> None:
    """The active controller and its standbys."""


@controller.command()
@pass_session
def status(session: Session) -> None:
    """Show which controller is active. On a node, it lists all controllers of the cluster."""
    if session.config is not None or not (session.data / "node.json").exists():
        _show(session.ask("controller.role"), session.as_json)
        return
    from ringstead.commands.cloud.infrastructure import standbys

    standbys.show(session.data, session.as_json)


@controller.command()
@click.argument("mode", type=click.Choice(["automatic", "manual"]))
@pass_session
def failover(session: Session, mode: str) -> None:
    """Run three controllers, and set how one takes over. It applies to all nodes, and restarts only controllers.

    Choose manual if the storage nodes are servers of this cluster.
    """
    if session.config is not None or not (session.data / "node.json").exists():
        raise UsageError(
            "this is for a cluster of `ringstead node`; elsewhere, set `failover` in each controller's file"
        )
    from ringstead.commands.cloud.infrastructure import standbys

    standbys.set_failover(session.data, mode)
    standbys.show(session.data, session.as_json)


@controller.command()
@click.option(
    "--keep-local",
    is_flag=True,
    help="Continue with this machine's database, and overwrite the stored one. If neither exists, start empty.",
)
@pass_session
def promote(session: Session, keep_local: bool) -> None:
    """Make this machine's standby the active controller. Stop the old one first, or switch its machine off."""
    first = role = _ask_to_promote(session, keep_local)
    if not role["active"] and not session.as_json:
        click.echo(f"Waiting for the lease of {role['holder']} to expire.", err=True)
    while not role["active"]:
        if role["token"] != first["token"]:
            raise RingsteadError(f"{role['holder']} is still running; stop it first")
        pause(RETRY_S)
        role = _ask_to_promote(session, keep_local)
    _show(role, session.as_json)


def _ask_to_promote(session: Session, keep_local: bool) -> dict[str, Any]:
    """Ask this machine's controller to take over, and return its role afterwards.

    Fetching a large database takes longer than an answer may. It goes on meanwhile, so the question is repeated.
    """
    while True:
        try:
            return session.ask("controller.promote", keep_local=keep_local)
        except ClusterDown:
            session.ask("controller.role")  # raises if the controller is gone
            click.echo("The controller is still fetching the database.", err=True)


def _show(role: dict[str, Any], as_json: bool) -> None:
    """Print a controller's role, without its lease's token."""
    del role["token"]
    click.echo(json.dumps(role) if as_json else f"this controller {role['text']}")

"""`ringstead controller status|failover` on a cluster of nodes."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from proxy.store.data_format import has_format_4
from proxy.store.model import StoreError
from ring.ring import Ring
from ringstead.commands.access import cluster_settings, open_store, run_command
from ringstead.commands.output import print_table
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node.controllers.choice import AUTOMATIC, MANUAL, Controllers, survives_a_node
from ringstead.node.controllers.roles import ControllerState, list_controllers, local_role, settle
from ringstead.node.record import Member
from ringstead.node.registry import Registry


def show(data: Path, as_json: bool) -> None:
    """Print this machine's role, and all controllers. Raises RingsteadError if nothing is known."""
    settings = cluster_settings(data, None)

    async def gather() -> tuple[dict[str, Any], list[ControllerState], list[str]]:
        role = await local_role(settings.socket_dir)
        with suppress(StoreError, ClusterDown):
            async with open_store(settings) as store:
                registry = Registry(store)
                members = (await registry.read()).members
                stored = await registry.controllers.read_degraded()
                states = await list_controllers(store, members, settings.cluster_key_file)
                return role, states, _notes(stored, members, states, store.cluster.rings[-1])
        if not role:
            raise ClusterDown("neither a controller of this node nor the store answers; see `ringstead status`")
        return role, [], ["The store does not answer, so the other controllers are unknown."]

    role, states, notes = run_command(gather)
    role.pop("token", None)
    if as_json:
        click.echo(json.dumps({"active": False, **role, "controllers": list(map(asdict, states)), "notes": notes}))
        return
    if role:
        click.echo(f"this controller {role['text']}")
    if states:
        rows = [(one.node, one.address, one.zone, one.state, one.failover) for one in states]
        print_table(("node", "address", "zone", "state", "failover"), rows, right=())
    for note in notes:
        click.echo(note)


def _notes(stored: Controllers, members: Sequence[Member], states: Sequence[ControllerState], ring: Ring) -> list[str]:
    """Return the remarks below the table: no active controller, failover that could be automatic, settings that differ."""
    notes = []
    if all(one.state != "active" for one in states):
        notes += ["No controller is active.", *(f"On {one.node}, it {one.text}" for one in states)]
    may_be_automatic = stored.policy != MANUAL and not stored.obstacle(members)
    if may_be_automatic and all(one.failover != AUTOMATIC for one in states):
        notes.append(
            "`ringstead controller failover automatic` lets a standby take over by itself."
            if survives_a_node(ring)
            else "Failover stays manual until the data has three replicas on three nodes (`ringstead node apply`)."
        )
    if names := stored.differing_settings(members):
        notes.append(f"Warning: a failover would change {', '.join(names)}. Set the same values in each node.toml.")
    return notes


def set_failover(data: Path, mode: str) -> None:
    """Store the policy, and wait until the controllers follow it. Raises RingsteadError."""
    settings = cluster_settings(data, None)

    async def change() -> None:
        async with open_store(settings) as store:
            registry = Registry(store)
            members = (await registry.read_confirmed()).members
            stored = await registry.controllers.read()
            if not has_format_4(store.cluster):
                raise RingsteadError("upgrade all nodes and run `ringstead upgrade finish` first")
            if obstacle := stored.obstacle(members):
                raise RingsteadError(f"{obstacle}, so no standby can continue its work; see its node.toml")
            if unknown := [member.name for member in members if member.number not in stored.entries]:
                raise RingsteadError(
                    f"{', '.join(unknown)} has not run with this release yet; start or remove it first"
                )
            if not stored.chosen(members):
                raise RingsteadError("no node may run a controller; remove standby_controller from a node.toml")
            await registry.controllers.set_policy(mode)
            click.echo("Waiting for the controllers ...", err=True)
            if problem := await settle(store, members, settings.cluster_key_file):
                raise RingsteadError(f"the mode is stored, but {problem}; see `ringstead controller status`")

    run_command(change)

"""The warning before a node restarts.

It never refuses, and never asks: a restart is also the remedy for a broken node, and scripts rely on it. On a terminal it
leaves a moment for Ctrl-C.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

import click
import trio

from ringstead.commands.access import open_store, run_command
from ringstead.errors import RingsteadError
from ringstead.health.controllers import controllers_without
from ringstead.health.loss import may_stop
from ringstead.health.machines import ask_machines
from ringstead.node import launch
from ringstead.node.state import Node
from ringstead.processes.ring_disks import health_of
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.waiting import pause

CHECK_S_MAX: Final = 20.0
PAUSE_S: Final = 5.0


def warn_of_restart(node: Node, obstacle: str) -> None:
    """Print what clients would notice, if the node runs. `obstacle` is why it can't restart in place, if so."""
    if not launch.is_running(node):
        return
    try:
        with launch.as_owner(node):
            warnings = run_command(lambda: _warnings(node, obstacle))
    except (RingsteadError, OSError) as error:
        warnings = [f"may interrupt clients, and that could not be checked: {error}"]
    for warning in warnings:
        click.echo(f"Warning: this restart {warning}.")
    click.echo(f"Clients that use only {node.member.place.address} are interrupted until it is back.", err=True)
    if warnings and sys.stdin.isatty() and sys.stdout.isatty():
        click.echo(f"It begins in {PAUSE_S:g} s; Ctrl-C cancels it.")
        pause(PAUSE_S)


async def _warnings(node: Node, obstacle: str) -> list[str]:
    settings, address = node.proxy(), node.member.place.address
    with trio.move_on_after(CHECK_S_MAX):
        async with open_store(settings) as store:
            data = await may_stop(settings, store, [address], census_s_max=CHECK_S_MAX / 2)
            machines = await ask_machines(settings, store, [address])
            control = controllers_without(machines.controllers, [address])
            warnings = [] if data.may_stop else [f"may interrupt the clients of all nodes: {data.reason}"]
            if node.runs_controller and not control.may_stop:
                warnings.append(f"interrupts commands and APIs for servers: {control.reason}")
            if (ring := health_of(machines.ring_news)) and (loss := ring.stops.get(address)):
                warnings += guest_warnings(loss.lines, obstacle, keeps_majority=loss.harmless)
            return warnings
    return [f"may interrupt clients: the cluster has not answered in {CHECK_S_MAX:g} s"]


def guest_warnings(lines: Sequence[str], obstacle: str, *, keeps_majority: bool) -> list[str]:
    """Return what a restart does to guests, from the controller's lines about a stop of this node.

    A restart in place makes them wait only for a moment, unless a disk needs this node's copy.
    """
    lines = [escape_unprintable(line) for line in lines]
    if not keeps_majority:
        return [f"may make guests wait: {'; '.join(lines)}; `ringstead node may-stop --wait 600` waits for repairs"]
    if not obstacle:
        return []
    paused = [line for line in lines if "until this node's disk service" in line]
    return [f"affects guests, as {obstacle}: {line}; `ringstead node maintenance on` avoids that" for line in paused]

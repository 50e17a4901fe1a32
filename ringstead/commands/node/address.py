"""`ringstead node set-address`: nodes get other IP addresses and keep their data."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Final

import click
import trio

from ringstead.commands.access import run_command
from ringstead.commands.node.joining import parse_address
from ringstead.commands.node.running import start_and_say
from ringstead.commands.node.session import this_node
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.node import launch
from ringstead.node.address_change import adopt_address, store_addresses
from ringstead.node.addresses import at_address, check_changes, mentions
from ringstead.node.hosts import compute_port
from ringstead.node.record import Member
from ringstead.node.run import check_port, has_address
from ringstead.node.state import Node
from ringstead.one_machine import up
from ringstead.processes.file_limit import raise_file_limit
from ringstead.processes.life import Stop
from ringstead.rings.in_force import load_ring
from ringstead.settings.config import StorageConfig, split_port


@click.command("set-address")
@click.argument("words", nargs=-1, required=True, metavar="NEW | OLD=NEW...")
@click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(0),
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="Wait this long for other nodes.",
)
@click.option("--no-start", is_flag=True, help="Don't start the node afterwards.")
def set_address(words: Sequence[str], wait_s: int, no_start: bool) -> None:
    """Give this node the IP address NEW and restart it. Its data stays where it is.

    If several nodes have new addresses, name each as OLD=NEW, and run the same command on all of them at the same time.
    After an interruption, run it again.
    """
    node = this_node(stay_root=True)
    old = node.member.place.address
    changes = check_changes([_pair(word, old) for word in words])
    moved = replace(node, member=at_address(node.member, changes.get(old, old)))
    _check(node, moved)
    was_running = launch.is_running(node)
    stays_up = was_running and moved == node
    if not stays_up:
        launch.stop(node)
    try:
        with launch.as_owner(node), nullcontext() if stays_up else up.lock(node.directory):
            members = run_command(lambda: _store(moved, changes, wait_s, serve=not stays_up))
            adopted = moved if stays_up else adopt_address(moved, old)
    except RingsteadError as error:
        if was_running and not isinstance(error, ClusterDown):  # it was refused, so the old address still counts
            with suppress(RingsteadError):
                launch.start(node)
        raise
    for member in sorted(members, key=lambda member: member.number):
        click.echo(f"{member.name} has the address {member.place.address}.")
    given_up = {before for before, after in changes.items() if before != after}
    if names := mentions(node.settings.file.read_text(), given_up):
        click.echo(f"Warning: {node.settings.file} still has an old address in {', '.join(names)}.")
    if not no_start and not stays_up:
        start_and_say(adopted)


def _pair(word: str, own: str) -> tuple[str, str]:
    old, equals, new = word.rpartition("=")
    return parse_address(old, "the old address") if equals else own, parse_address(new, "the new address")


def _check(node: Node, moved: Node) -> None:
    """Refuse what can't work before the node is stopped."""
    place = moved.member.place
    if not has_address(place.address):
        hint = "give it to a network interface first" if moved != node else f"add {place.address}=NEW for this node"
        raise UsageError(f"this machine does not have the address {place.address}; {hint}")
    if moved == node:
        return
    own = {disk.id for disk in node.member.disks}
    if any(disk.node == place.address and disk.id not in own for disk in load_ring(node.directory.ring_file).disks):
        raise UsageError(f"{place.address} is the address of another node; move or remove that node first")
    for port in (place.port, *(disk.port for disk in node.member.disks)):
        check_port(place.address, port, "`node set-address` with another address")
    if node.settings.config.run_compute:
        check_port(place.address, compute_port(place.port), "`node set-address` with another address")
        if (ring := moved.compute().ring_address) != node.compute().ring_address:
            check_port(*split_port(ring), "`node set-address` with another address")


async def _store(node: Node, changes: Mapping[str, str], wait_s: int, *, serve: bool) -> list[Member]:
    """`serve`: the node is stopped, so this process serves its disks meanwhile."""
    from ringstead.services.storage.service import run_storage

    stop = Stop()

    async def storage(config: StorageConfig, task_status: trio.TaskStatus[None]) -> None:
        await run_storage(config, stop, task_status.started)

    async with trio.open_nursery() as nursery:
        if serve:
            raise_file_limit()
            node.write_certificates()
            for config in node.services():
                if isinstance(config, StorageConfig):
                    await nursery.start(storage, config)
        members = await store_addresses(node, changes, wait_s, lambda why: click.echo(f"waiting: {why}", err=True))
        stop.set()
    return members


COMMANDS: Final = (set_address,)

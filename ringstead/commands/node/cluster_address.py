"""`ringstead node cluster-address`: one address for clients, which follows a healthy node."""

from __future__ import annotations

import ipaddress
import json
import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

import click
import trio

from proxy.store.replicas.cluster import Cluster
from ringstead.commands.groups import Group
from ringstead.commands.node.session import connected, this_node
from ringstead.commands.options import json_option
from ringstead.commands.output import print_table
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.protocol import ask_member, refusal_text
from ringstead.node.record import Member, canonical
from ringstead.node.registry import Registry
from ringstead.node.state import Node
from ringstead.processes.sockets import tcp_address
from ringstead_common.messages import short
from ringstead_common.trio_waiting import polls

TAKE_S_MAX: Final = 45.0


@click.group("cluster-address", cls=Group)
def cluster_address() -> None:
    """One address for clients, which follows a healthy node."""


@cluster_address.command("set")
@click.argument("text", metavar="IP")
def set_(text: str) -> None:
    """Serve S3, Swift, the APIs and the console at this address.

    IP is an unused address on a network that the nodes share. Their certificates then name it.
    """
    address, node = _parsed(text), this_node()

    async def change(registry: Registry, _cluster: Cluster) -> Member:
        members = (await registry.read_confirmed()).members
        if address != (await registry.read_hosts()).address:
            _check(address, await _ask_all(node, members, {"do": "probe-address", "address": address}))
        await registry.set_cluster_address(address)
        click.echo("Waiting for a node to take it.", err=True)
        with trio.move_on_after(TAKE_S_MAX):
            async for _ in polls(math.inf, 1):
                for member, state in (await _ask_all(node, members, {"do": "address"})).items():
                    if state.get("held") and state["address"] == address:
                        return member
        raise RingsteadError(
            "the address is set, but no node has taken it; `ringstead node cluster-address show` says why"
        )

    holder, config = connected(node, change), node.settings.config
    click.echo(f"The cluster's address is {address}. {holder.name} has it now.")
    click.echo(f"  S3 and Swift       https://{tcp_address(address, config.port)}")
    click.echo(f"  console and APIs   https://{tcp_address(address, config.api_port)}")


@cluster_address.command()
@json_option
def show(as_json: bool) -> None:
    """Show which node has the address, and which could take it."""
    node = this_node()

    async def read(registry: Registry, _: Cluster) -> tuple[str, dict[Member, dict[str, Any]]]:
        address = (await registry.read_hosts()).address
        return address, await _ask_all(node, (await registry.read()).members if address else (), {"do": "address"})

    address, states = connected(node, read)
    nodes = [{"node": one.name, "held": bool(s.get("held")), "problem": s["problem"]} for one, s in states.items()]
    if as_json:
        click.echo(json.dumps({"address": address or None, "nodes": nodes}))
    elif not address:
        click.echo("The cluster has no address; `ringstead node cluster-address set IP` gives it one.")
    else:
        rows = [(one["node"], address if one["held"] else "", one["problem"] or "ready") for one in nodes]
        print_table(columns := ("node", "has", "state"), rows, left=columns)


@cluster_address.command()
def remove() -> None:
    """Give the address up. Clients must use those of the nodes."""
    connected(this_node(), lambda registry, _: registry.set_cluster_address(""))
    click.echo("The cluster has no address of its own any more.")


def _parsed(text: str) -> str:
    """A prefix length is accepted, and not needed."""
    try:
        address = ipaddress.ip_interface(canonical(text)).ip
    except ValueError:
        raise UsageError(f"{short(text)!r} is not an IP address; write it as in 192.0.2.10") from None
    if address.is_loopback or address.is_multicast or address.is_unspecified or address.is_link_local:
        raise UsageError(f"{address} cannot move between machines; choose an unused address on the nodes' network")
    return str(address)


def _check(address: str, answers: Mapping[Member, Mapping[str, Any]]) -> None:
    if any(member.place.address == address or answer.get("in_use") for member, answer in answers.items()):
        raise UsageError(f"{address} is in use; choose an address that no machine has")
    unable = [
        f"{member} cannot have {address}: {one['problem']}" for member, one in answers.items() if "problem" in one
    ]
    if len(answers) - len(unable) < min(2, len(answers)):
        raise RingsteadError(unable[0])
    for line in unable:
        click.echo(f"warning: {line}", err=True)


async def _ask_all(node: Node, members: Sequence[Member], request: Mapping[str, Any]) -> dict[Member, dict[str, Any]]:
    """A failure is an answer with only a `problem`."""
    answers: dict[Member, dict[str, Any]] = {member: {} for member in members}

    async def ask(member: Member) -> None:
        try:
            answers[member] = await ask_member(member, node.directory.key_file, request)
        except RingsteadError as error:
            answers[member] = {"problem": refusal_text(str(error))}

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(ask, member)
    return answers


COMMANDS: Final = (cluster_address,)

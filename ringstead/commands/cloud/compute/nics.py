"""`ringstead server nic`, the `--network` option of servers, and their status lines."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.session import Session, task_command
from ringstead.commands.groups import Group
from ringstead.settings.sizes import short_size_text
from ringstead_common.duration_text import clock_duration
from scheduler.requests.networks import AddCard, RemoveCard
from scheduler.requests.servers import ShowServer

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import AttachedDiskJson, NicJson, ServerJson
    from scheduler.networks.ports import NewNic

network_option = click.option(
    "--network",
    multiple=True,
    metavar="NAME[=ADDRESS]",
    help="A NIC on this network, with a fixed address if given; may be repeated.  [the pool's first network]",
)
security_group_option = click.option(
    "--security-group", "security_groups", multiple=True, metavar="NAME", help="Security group; may be repeated."
)


def parse_nic(written: str) -> dict[str, Any]:
    """Parse `lan`, `lan=10.0.0.5` or `lan=10.0.0.5,fd00::5` into the fields of a `NewNic`.

    A pool's own network may be called `vlan=5`.
    """
    match = re.fullmatch(r"([^=]+)=([^=.:]*[.:][^=]*)", written)
    return {"network": match[1], "addresses": match[2].split(",")} if match else {"network": written}


def with_nics(wanted: dict[str, Any]) -> dict[str, Any]:
    """Return the options with `--network` turned into the request's field `network` or `cards`.

    A single name without addresses becomes `network`, because it may also be a pool's own network.
    """
    cards = [parse_nic(each) for each in wanted["network"]]
    if len(cards) == 1 and "addresses" not in cards[0]:
        return {**wanted, **cards[0]}
    return {**wanted, "network": None, "cards": cards}


def new_nic(card: Mapping[str, Any]) -> NewNic:
    """Return the `NewNic` for a result of `parse_nic`."""
    from scheduler.networks.ports import NewNic

    return NewNic(card["network"], tuple(card.get("addresses", ())))


def addresses_text(server: ServerJson) -> str:
    """Return a server's addresses for `server list`. IPv6 link-local addresses are left out, since every NIC has one."""
    addresses = [each for each in server.get("addresses", ()) if not each.startswith("fe80:")]
    return ",".join(ssh_forwards(server.get("cards", ())) or addresses)


def status_pairs(server: ServerJson) -> Sequence[tuple[str, object]]:
    """Return the lines of `server show` about NICs, disks and the guest."""
    if "cards" not in server:  # a controller of an earlier version
        return ()
    uptime_s = server["uptime_s"]
    runs = uptime_s is not None
    no_tools = "not detected" if runs else ""
    return [
        ("addresses", ", ".join(server["addresses"])),
        *(("NIC", _nic_text(card, runs)) for card in server["cards"]),
        ("UNPROTECTED", server["filter_problem"]),
        *(("attached disk", _disk_text(disk)) for disk in server["disks"]),
        ("guest tools", server["guest_tools"] or no_tools),
        ("guest system", server["guest_system"]),
        ("uptime", "" if uptime_s is None else clock_duration(uptime_s)),
    ]


def _disk_text(disk: AttachedDiskJson) -> str:
    return f"{disk['device'] or '-'}  {short_size_text(disk['size_bytes'])}  {disk['name']}, on {disk['storage']}"


def ssh_forwards(cards: Sequence[NicJson]) -> list[str]:
    """Return the forwarded local SSH ports, through which guests without an address of their own are reached."""
    return [f"ssh 127.0.0.1:{card['ssh_port']}" for card in cards if card.get("ssh_port")]


def _nic_text(card: NicJson, runs: bool) -> str:
    """Describe a NIC in one line: its network, addresses and protection. `runs` says whether its server does."""
    allocated = {each.partition("/")[0] for each in card["addresses"]}
    parts = [
        f"{card['mac']} on {card['network']}",
        *card["addresses"],
        *ssh_forwards([card]),
        *(f"floating {each}" for each in card["floating"]),
    ]
    parts += [f"guest reports {each}" for each in card["reported"] if each not in allocated]
    if card["protection"] == "security-groups":
        parts.append(f"security groups: {' + '.join(card['security_groups']) or 'none, so nothing passes'}")
    elif card["protection"] != "none":
        parts.append(card["protection"])
    if runs and not card["plugged"]:
        parts.append("unplugged")
    return ", ".join(parts)


@click.group(cls=Group)
def nic() -> None:
    """Add and remove NICs of a running or stopped server."""


@nic.command()
@click.argument("name", metavar="SERVER")
@click.argument("network", metavar="NETWORK[=ADDRESS]")
@security_group_option
@task_command
def add(session: Session, network: str, **wanted: Any) -> None:
    """Add a NIC. Configure its address in the guest afterwards."""
    answer = session.send(AddCard(card=new_nic(parse_nic(network)), **wanted))
    session.finish(answer, "server")
    if session.as_json:
        return
    server = session.send(ShowServer(answer["server"]["id"]))["server"]
    for card in server["cards"]:
        if card["mac"] == answer["mac"]:
            click.echo(f"NIC {_nic_text(card, runs=False)}; configure it in the guest")


@nic.command()
@click.argument("name", metavar="SERVER")
@click.argument("card", metavar="NIC")
@task_command
def remove(session: Session, **which: Any) -> None:
    """Remove a NIC and free its addresses. Name it by its network, address or MAC."""
    session.run(RemoveCard(**which), "server")

"""`ringstead server nic`, the `--network` option of servers, and their status lines."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.session import Session, task_command
from ringstead.commands.groups import Group
from ringstead.settings.sizes import short_size_text
from scheduler.requests.networks import AddCard, RemoveCard
from scheduler.requests.servers import ShowServer

if TYPE_CHECKING:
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
    """`lan`, `lan=10.0.0.5` or `lan=10.0.0.5,fd00::5`. A pool's own network may be called `vlan=5`."""
    match = re.fullmatch(r"([^=]+)=([^=.:]*[.:][^=]*)", written)
    return {"network": match[1], "addresses": match[2].split(",")} if match else {"network": written}


def with_nics(wanted: dict[str, Any]) -> dict[str, Any]:
    """Options with `--network` as `network` or `cards`. A single name may also be a pool's own network."""
    cards = [parse_nic(each) for each in wanted["network"]]
    if len(cards) == 1 and "addresses" not in cards[0]:
        return {**wanted, **cards[0]}
    return {**wanted, "network": None, "cards": cards}


def new_nic(card: Mapping[str, Any]) -> NewNic:
    from scheduler.networks.ports import NewNic

    return NewNic(card["network"], tuple(card.get("addresses", ())))


def addresses_text(server: dict[str, Any]) -> str:
    """The cell of `server list`. IPv6 link-local addresses are left out, since every NIC has one."""
    addresses = [each for each in server.get("addresses", ()) if not each.startswith("fe80:")]
    return ",".join(ssh_forwards(server.get("cards", ())) or addresses)


def status_pairs(server: dict[str, Any]) -> Sequence[tuple[str, object]]:
    """The lines of `server show` about NICs, disks and the guest."""
    if "cards" not in server:  # a controller of an earlier version
        return ()
    runs = server["uptime_s"] is not None
    disks = (
        f"{d['device'] or '-'}  {short_size_text(d['size_bytes'])}  {d['name']}, on {d['storage']}"
        for d in server["disks"]
    )
    return [
        ("addresses", ", ".join(server["addresses"])),
        *(("NIC", _nic_text(card, runs)) for card in server["cards"]),
        ("UNPROTECTED", server["filter_problem"]),
        *(("attached disk", each) for each in disks),
        ("guest tools", server["guest_tools"] or ("not detected" if runs else "")),
        ("guest system", server["guest_system"]),
        ("uptime", _uptime_text(server["uptime_s"]) if runs else ""),
    ]


def ssh_forwards(cards: Sequence[dict[str, Any]]) -> list[str]:
    """Where guests without an address of their own are reached."""
    return [f"ssh 127.0.0.1:{card['ssh_port']}" for card in cards if card.get("ssh_port")]


def _nic_text(card: dict[str, Any], runs: bool) -> str:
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
    return ", ".join([*parts, *(["unplugged"] if runs and not card["plugged"] else [])])


def _uptime_text(uptime_s: int) -> str:
    days, rest = divmod(uptime_s, 86400)
    return (f"{days} d " if days else "") + f"{rest // 3600}:{rest // 60 % 60:02}:{rest % 60:02}"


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
    for card in () if session.as_json else session.send(ShowServer(answer["server"]["id"]))["server"]["cards"]:
        if card["mac"] == answer["mac"]:
            click.echo(f"NIC {_nic_text(card, runs=False)}; configure it in the guest")


@nic.command()
@click.argument("name", metavar="SERVER")
@click.argument("card", metavar="NIC")
@task_command
def remove(session: Session, **which: Any) -> None:
    """Remove a NIC and free its addresses. Name it by its network, address or MAC."""
    session.run(RemoveCard(**which), "server")

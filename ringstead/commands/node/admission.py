"""`ringstead node revoke|admit`: which machines the nodes accept. Neither needs a majority of the store."""

from __future__ import annotations

import ipaddress
import re
import sys
from contextlib import suppress
from typing import Final

import click
import trio

from proxy.monitoring.health.names import listed
from proxy.store.replicas.cluster import Cluster
from ringstead.commands.access import run_command
from ringstead.commands.node.session import connected, this_node
from ringstead.commands.output import print_note
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.certificates import PIN_BYTES, fingerprint
from ringstead.node.keys import removal
from ringstead.node.keys.calls import exchange_of
from ringstead.node.keys.removal import Spread
from ringstead.node.record import Member, canonical
from ringstead.node.registry import Registry
from ringstead.node.state import Node
from ringstead.settings.config import split_port
from ringstead.settings.node_list import Address, NodeList

STORE_S_MAX: Final = 10.0
KNOWS_KEY: Final = "It knows the cluster key until `ringstead key cluster rotate`."
_FINGERPRINT: Final = re.compile(f"[0-9a-f]{{{2 * PIN_BYTES}}}")


@click.command()
@click.argument("name", metavar="NODE")
@click.option("-y", "--yes", is_flag=True, help="Don't ask, even if it still runs.")
def revoke(name: str, yes: bool) -> None:
    """Shut out a NODE that was lost, stolen or broken into.

    The other nodes refuse it from now on, and unused join tokens end. No data moves. `node admit` undoes it.
    """
    node = this_node()
    follow_record(node)
    nodes = node.keys.read().nodes
    number = _number_of(name, nodes)
    if number == node.member.number:
        raise UsageError(f"n{number} is this node; run the command on another one")
    exchange = exchange_of(node.directory.key_file)
    if not yes and number in run_command(lambda: exchange.with_all([number])):
        question = f"n{number} is running, and the cluster loses its disks and guests. Shut it out?"
        if not (sys.stdin.isatty() and click.confirm(question)):
            raise RingsteadError(f"n{number} is running, and nothing was changed; --yes shuts it out")
    spread = run_command(lambda: removal.shut_out(exchange, number, is_revoked=True))
    click.echo(f"n{number} is shut out.")
    say_spread(spread, f"still accept n{number}")
    try:
        connected(node, _void_invitations)
    except RingsteadError as error:
        raise RingsteadError(f"unused join tokens still work ({error}); run this command again") from error
    click.echo("It still knows the cluster key: run `ringstead key cluster rotate --now`.")
    if number in nodes.addresses:
        click.echo(f"Then `ringstead node replace n{number}` or `node leave n{number} --dead` restores all copies.")


async def _void_invitations(registry: Registry, _: Cluster) -> None:
    await registry.void_invitations()


@click.command()
@click.argument("name", metavar="NODE")
@click.argument("expected", metavar="[FINGERPRINT]", required=False)
@click.option("--at", metavar="ADDRESS:PORT", help="Where its agent listens, if this node does not know.")
@click.option("-y", "--yes", is_flag=True, help="Without FINGERPRINT, trust whichever machine answers at its address.")
def admit(name: str, expected: str | None, at: str | None, yes: bool) -> None:
    """Accept a NODE again that was away, restored or revoked.

    Run it on another node, while NODE runs. `ringstead key cluster status` on NODE prints its FINGERPRINT.
    """
    expected = expected and expected.strip().lower()
    if expected is not None and not _FINGERPRINT.fullmatch(expected):
        raise UsageError(f"a fingerprint has {2 * PIN_BYTES} hexadecimal digits; copy it again")
    node = this_node()
    follow_record(node)
    nodes = node.keys.read().nodes
    number = _number_of(name, nodes, may_be_unknown=True)
    if number == node.member.number:
        raise UsageError(f"n{number} is this node; run the command on another one")
    address = _address_of(number, nodes, at)
    exchange = exchange_of(node.directory.key_file)
    certificate = run_command(lambda: removal.fetch_certificate(exchange, number, address))
    _check_fingerprint(number, fingerprint(certificate), expected, yes=yes)
    spread = run_command(lambda: removal.admit(exchange, number, address, certificate))
    if number not in spread.reached:
        back = f"ringstead node admit {node.member.name} {fingerprint(node.tls.own_certificate())}"
        raise RingsteadError(f"n{number} is accepted here, but does not accept this node yet; run `{back}` there")
    click.echo(f"n{number} is accepted.")
    say_spread(spread, f"do not accept n{number} yet")


def _check_fingerprint(number: int, found: str, expected: str | None, *, yes: bool) -> None:
    """Raise RingsteadError unless the operator vouches for the key that was found."""
    where = f"`ringstead key cluster status` on n{number}"
    if expected is not None and found != expected:
        raise RingsteadError(f"the machine at the address of n{number} has another key; compare with {where}")
    if expected is not None or yes:
        return
    if not (sys.stdin.isatty() and click.confirm(f"Does {where} show {found}?")):
        raise RingsteadError(f"nothing was changed; add the fingerprint that {where} shows")


def _number_of(name: str, nodes: NodeList, *, may_be_unknown: bool = False) -> int:
    """Return the number of the node with this name or address. Raises UsageError."""
    word = canonical(name)
    for number, (address, _) in nodes.addresses.items():
        if word in (f"n{number}", address):
            return number
    match = re.fullmatch(r"n([1-9][0-9]{0,8})", word)
    if match and (may_be_unknown or int(match[1]) in nodes.entries):
        return int(match[1])
    known = ", ".join(f"n{number} ({address})" for number, (address, _) in sorted(nodes.addresses.items()))
    raise UsageError(f"there is no node {name!r}; there are {known}")


def _address_of(number: int, nodes: NodeList, at: str | None) -> Address:
    if number not in nodes.addresses and nodes.has_shut_out(number):
        raise UsageError(f"n{number} has left the cluster; empty it, and join it as a new node")
    if at is None and number not in nodes.addresses:
        raise UsageError(f"this node does not know n{number}; if it is a member, add --at ADDRESS:PORT")
    if at is None:
        return nodes.addresses[number]
    try:
        host, port = split_port(at.strip())
        address = str(ipaddress.ip_address(host))
    except ValueError:
        port = 0
    if not 0 < port <= 65535:
        raise UsageError(f"--at {at!r}: write it like 192.0.2.7:6200")
    return address, port


def follow_record(node: Node) -> None:
    """Do at once what the agent does within seconds: begin the list, and note the members. It goes on without the store."""

    async def follow(registry: Registry, _: Cluster) -> None:
        with trio.move_on_after(STORE_S_MAX):
            record = await registry.read()
            if registry.takes_own_keys():
                node.keys.begin_list()
            node.keys.change(lambda known: known.following(record))

    with suppress(RingsteadError):
        connected(node, follow)


def shut_out_dead(node: Node, member: Member) -> None:
    """Shut out the machine of a node that is replaced, or removed while it is down. It prints only to standard error."""
    follow_record(node)
    spread = run_command(lambda: removal.shut_out_replaced(node.directory.key_file, member))
    if spread is None:
        print_note(f"the old machine of {member.name} is shut out only after `ringstead upgrade finish`")
    else:
        print_note(f"the old machine of {member.name} is shut out. {KNOWS_KEY}")
        say_spread(spread, f"still accept the old machine of {member.name}")


def say_spread(spread: Spread, state: str) -> None:
    """Warn of the nodes that a change has not reached. `state` says what they do meanwhile, as in "still accept n3"."""
    if spread.behind:
        names = listed([f"n{number}" for number in spread.behind], "and")
        print_note(f"not reached: {names}. Until they meet another node, such nodes {state}.", "warning")
    for number in spread.unlisted:
        text = f"n{number} was away when the nodes got their keys; when it runs, `ringstead node admit n{number}`"
        print_note(text, "warning")


COMMANDS: Final = (revoke, admit)

"""`ringstead key cluster rotate|status|finish`: the key that all nodes share."""

from __future__ import annotations

import json
import sys
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Any, Final

import click

from proxy.monitoring.health.names import listed
from proxy.store.replicas.cluster import Cluster
from ringstead.commands.access import run_command
from ringstead.commands.cloud.database_keys import databases_awaiting_keys
from ringstead.commands.cloud.when import Duration
from ringstead.commands.cluster import old_secrets
from ringstead.commands.groups import Group
from ringstead.commands.node.admission import follow_record, say_spread
from ringstead.commands.node.session import connected, this_node
from ringstead.commands.options import json_option
from ringstead.commands.output import print_note, print_table, wrap_after_label
from ringstead.commands.progress import Progress
from ringstead.control_data.key_deposits import deposit_keys
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.certificates import fingerprint
from ringstead.node.keys.calls import exchange_of
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.keys.removal import Spread
from ringstead.node.keys.rotation import GRACE_S, Order, Rotation, end_earlier_keys
from ringstead.node.location import node_file
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from ringstead.node.state import Node
from ringstead.settings.cluster_key import load_key_generations
from ringstead.settings.key_generations import Generation, Generations, Stage
from ringstead.settings.master_keys import renew_keyring
from ringstead_common.waiting import polls

GRACE_S_MAX: Final = 365 * 86400
DATABASES_S_MAX: Final = 60.0
"""How long a rotation watches databases take their new credentials. They also do it later."""


@click.group(cls=Group, commands=[old_secrets.secrets, old_secrets.expire])
def cluster() -> None:
    """The key that all nodes share: rotate it, and see who knows it."""


@cluster.command()
@click.option("--now", is_flag=True, help="After a break-in: old tokens and certificates end at once.")
@click.option("--grace", "grace_s", type=Duration(), help="How long old tokens and certificates count.  [7d]")
@click.option(
    "--without", multiple=True, metavar="NODE", help="Don't wait for this node, even if it is in maintenance."
)
@click.option("-y", "--yes", is_flag=True, help="Don't ask.")
@json_option
def rotate(now: bool, grace_s: int | None, without: tuple[str, ...], yes: bool, as_json: bool) -> None:
    """Replace the cluster key and the CA, while the cluster runs.

    Nodes that were shut out don't get the new key. Earlier keys stay, to read what they sealed. After an interruption, run
    it again.
    """
    if now and grace_s is not None:
        raise UsageError("--now leaves no grace; give one of --now and --grace")
    if grace_s is not None and not 0 < grace_s <= GRACE_S_MAX:
        raise UsageError("--grace is between 1s and 365d; --now leaves none")
    node = _this_node()
    follow_record(node)
    node.keys.read()
    if now:
        _confirm("All sessions end, and clients fail until they trust the new CA. Go ahead?", yes=yes)
    with Progress(
        quiet=as_json, fit=True, on_interrupt="the key is not rotated yet; run the same command again"
    ) as progress:
        spread, is_backed_up = _rotate(node, 0 if now else grace_s or GRACE_S, without, progress)
        node.write_certificates()  # the supervisor does that within a second, but a script may copy ca.pem at once
        progress.on_interrupt = "the key is rotated; `ringstead key cluster secrets` lists what is left to renew"
        waiting = _await_databases(node, progress)
    if as_json:
        left = old_secrets.report_as_json(node.directory.path)
        click.echo(json.dumps({**_describe(node), "behind": spread.behind + spread.unlisted, "secrets": left}))
        return
    _say_result(node, is_backed_up=is_backed_up)
    say_spread(spread, "lack the new key")
    for text in waiting:
        print_note(text)
    click.echo()
    old_secrets.report_and_offer(node.directory.path)


def _confirm(question: str, *, yes: bool) -> None:
    """Ask on a terminal, and raise RingsteadError at a no. A script has asked for it by name, and must not be held up."""
    if not yes and sys.stdin.isatty() and not click.confirm(question, err=True):
        raise RingsteadError("nothing was changed")


class _Store:
    """The `RotationStore` of a running cluster."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    async def record(self) -> Record:
        return await self._registry.read_confirmed()

    async def maintenance(self) -> Collection[int]:
        return (await self._registry.read_hosts()).maintenance

    def agreed_s(self) -> float | None:
        return self._registry.agreed_s()

    async def void_invitations(self) -> None:
        await self._registry.void_invitations()

    async def deposit(self, generations: Generations) -> None:
        await deposit_keys(self._registry.store, generations)

    async def renew(self) -> None:
        await renew_keyring(self._registry.store)


def _rotate(node: Node, grace_s: int, without: tuple[str, ...], progress: Progress) -> tuple[Spread, bool]:
    """Run the rotation. Returns who has the new key, and whether a scheduled backup will hold it."""

    async def work(registry: Registry, _: Cluster) -> tuple[Spread, bool]:
        record = await registry.read_confirmed()
        order = Order(grace_s, [record.member(name).number for name in without])
        exchange = exchange_of(node.directory.key_file)
        spread = await Rotation(exchange, _Store(registry), order, progress.log, progress.show).run()
        return spread, await BackupRecords(registry.store).request_backup()

    try:
        return connected(node, work)
    except RingsteadError as error:
        if node.keys.read().generations.newest.stage == Stage.RENEWED:
            raise
        raise RingsteadError(f"{error}; the rotation is not finished, run the same command again") from error


def _await_databases(node: Node, progress: Progress) -> list[str]:
    """Wait a while for the databases' guests to take the new credentials, and return a line for each that has not."""
    for _ in polls(DATABASES_S_MAX, 2.0):
        waiting = databases_awaiting_keys(node.directory.path) or ()
        if not any(each.is_answering for each in waiting):
            break
        progress.show(f"databases that still need their new credentials: {len(waiting):,}")
    return [
        f"the database {each.project}/{each.name} gets its new credentials later: {each.reason}" for each in waiting
    ]


def _say_result(node: Node, *, is_backed_up: bool) -> None:
    generations = node.keys.read().generations
    lines = [f"The cluster key is now {generations.present.id}. Unused join tokens have ended."]
    if generations.next_end_s is None:
        lines.append(f"Old tokens and certificates have ended. Clients need the new {node.tls.authority}.")
    else:
        lines.append(
            f"Old tokens and certificates count until {_time_text(generations.present.earlier_end_s)}. Before then, give "
            f"clients the new {node.tls.authority}, which has both CAs. `ringstead key cluster finish` ends them sooner."
        )
    if is_backed_up:
        lines.append("A backup with the new key follows within a minute.")
    else:
        lines.append("Earlier backups lack the new key. Make one now: `ringstead backup cluster FILE --encrypt`.")
    for line in lines:
        click.echo(wrap_after_label(line, 0))


@cluster.command()
@click.option("-y", "--yes", is_flag=True, help="Don't ask.")
def finish(yes: bool) -> None:
    """End old tokens and certificates before their time. Clients must trust the new CA by then."""
    node = _this_node()
    if node.keys.read().generations.next_end_s is not None:
        _confirm("Old sessions end, and clients that trust only the old CA fail. Go ahead?", yes=yes)
    spread = run_command(lambda: end_earlier_keys(exchange_of(node.directory.key_file)))
    if not node.keys.read().generations.is_rotated:
        raise UsageError("the cluster key was never rotated; `ringstead key cluster rotate` does that")
    node.write_certificates()
    click.echo(
        wrap_after_label(f"Old tokens and certificates have ended. Clients need the CA in {node.tls.authority}.", 0)
    )
    say_spread(spread, "still accept old tokens")

    async def remember(registry: Registry, _: Cluster) -> None:
        await deposit_keys(registry.store, node.keys.read().generations)
        await BackupRecords(registry.store).request_backup()

    try:
        connected(node, remember)
    except RingsteadError as error:
        raise RingsteadError(f"a restore would accept them again ({error}); repeat this command") from error


@cluster.command()
@json_option
def status(as_json: bool) -> None:
    """Show the cluster's keys, and the nodes' fingerprints. It reads only this node's files."""
    described = _describe(_this_node())
    if as_json:
        click.echo(json.dumps(described))
        return
    rows = [[each["id"], each["made"] or "unknown", each["state"], each["ends"] or ""] for each in described["keys"]]
    columns = ("key", "made", "state", "counts until")
    print_table(columns, rows, left=columns)
    if described["nodes"]:
        click.echo()
        rows = [[each["node"], each["state"], each["fingerprint"] or ""] for each in described["nodes"]]
        node_columns = ("node", "state", "fingerprint")
        print_table(node_columns, rows, left=node_columns)
    click.echo(f"\nThis node, {described['node']}, has the key {described['fingerprint'] or '(none until it starts)'}.")
    if not described["has_own_keys"]:
        text = (
            "Nodes still accept whoever has the cluster key. That ends after `ringstead upgrade finish`, once all run."
        )
        click.echo(wrap_after_label(text, 0))
    if described["known_to"]:
        names = listed(described["known_to"], "and")
        command = (
            "ringstead key cluster rotate --now" if described["known_to_revoked"] else "ringstead key cluster rotate"
        )
        text = f"A removed machine of {names} knows the present key; `{command}` replaces it."
        click.echo(wrap_after_label(text, 0))


def _describe(node: Node) -> dict[str, Any]:
    known, own = node.keys.find(), node.tls.own_certificate()
    generations = known.generations if known else load_key_generations(node.directory.key_file)
    return {
        "node": node.member.name,
        "fingerprint": fingerprint(own) if own else None,
        "has_own_keys": known is not None and known.nodes.is_closed,
        "present": generations.present.id,
        "keys": [_describe_key(each, generations) for each in generations.all],
        "nodes": _describe_nodes(known) if known else [],
        "known_to": [f"n{number}" for number in known.who_knows_present()] if known else [],
        "known_to_revoked": known is not None and bool(known.who_knows_present(only_revoked=True)),
    }


def _describe_key(generation: Generation, generations: Generations) -> dict[str, Any]:
    later = [each for each in generations.all if each.order > generation.order and each.stage >= Stage.ACTIVE]
    ends = None
    if generation not in generations.accepted:
        state = "only opens"
    elif later:
        state = "still counts"
        ends = _time_text(min(each.earlier_end_s for each in later))
    else:
        state = {Stage.STAGED: "staged", Stage.ACTIVE: "present, unfinished", Stage.RENEWED: "present"}[
            generation.stage
        ]
    made = _time_text(generation.made_s) if generation.made_s else None
    return {"id": generation.id, "made": made, "state": state, "ends": ends}


def _describe_nodes(known: Knowledge) -> list[dict[str, Any]]:
    certificates, described = known.nodes.certificates, []
    for number in sorted({*certificates, *known.nodes.addresses}):
        if number in certificates:
            state = "accepted"
        else:
            state = "shut out" if known.nodes.has_shut_out(number) else "no key yet"
        shown = fingerprint(certificates[number]) if number in certificates else None
        described.append({"node": f"n{number}", "state": state, "fingerprint": shown})
    return described


def _time_text(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%d %H:%M UTC")


def _this_node() -> Node:
    if not node_file().exists():
        raise UsageError(
            f"this machine is no node ({node_file()} is missing), and only nodes rotate their key; "
            "`ringstead node init --from DIR` converts a cluster of `ringstead up`"
        )
    return this_node()

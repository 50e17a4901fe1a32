"""`ringstead ring plan` and `lose`: what a change, or a loss, would mean."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
import numpy as np

from ring.builder.files import State
from ring.builder.move_preview import preview
from ring.builder.rebalance import RebalancePlan, make_plan
from ring.builder.topology_file import Design
from ring.builder.what_if import Loss, Rates, Traffic, loss_of, traffic_of
from ring.ring import NO_DEVICE, Ring
from ring.topology import Device, Topology, tier_name
from ringstead.commands.now import Now, cluster_now
from ringstead.commands.options import config_option
from ringstead.commands.output import (
    SizeType,
    balance_cell,
    count_text,
    decimal_size_text,
    duration_text,
    print_table,
    zone_text,
)
from ringstead.commands.ring.devices import all_devices, describe, find, need_ring, search_options, searches
from ringstead.commands.ring.operator import (
    EXIT_DONE,
    EXIT_WARNING,
    Operator,
    RingCommand,
    RingCommandError,
    SeedType,
    check_memory,
    finish,
    pass_operator,
)
from ringstead.errors import RingsteadError
from ringstead.one_machine.layout import DataDirectory

DATA_DEFAULT = 1e12
RATE_DEFAULT = 50e6
"""Half of what a disk and a gigabit link give, so that clients keep the other half."""
_LIST_MAX = 20


@click.command(cls=RingCommand)
@click.option("-s", "--seed", type=SeedType(), help="As for rebalance.")
@click.option(
    "--data", type=SizeType(), default=DATA_DEFAULT, help="User data in the ring, before replication.  [1 TB]"
)
@click.option("--rate", type=SizeType(), default=RATE_DEFAULT, help="Bandwidth into and out of one device.  [50 MB/s]")
@click.option("--zone-rate", type=SizeType(), help="Bandwidth between two zones.  [no limit]")
@click.option("--all", "show_all", is_flag=True, help="List all devices, not only the busiest.")
@config_option
@pass_operator
def plan(
    operator: Operator,
    seed: int | None,
    data: float,
    rate: float,
    zone_rate: float | None,
    show_all: bool,
    config: Path | None,
) -> None:
    """Show what a rebalance would do.

    It lists moves, bytes, time and steps, and the ring's quality before and after. Fragments are counted if the
    cluster answers: that of `ringstead up` beside the topology file, or the one that --config names.
    """
    state = operator.files.read()
    check_memory(state.design)
    made = make_plan(state.design, state.memory, operator.now_min, seed)
    traffic = traffic_of(made, data, Rates(rate, zone_rate))
    fragment_bytes = _fragment_bytes(operator, state, made, config)
    moves_replicas = bool(made.move_count or made.change.dropped)
    if operator.as_json:
        operator.answer({**_plan_json(made, traffic, data), "fragment_bytes": fragment_bytes})
    elif moves_replicas or not fragment_bytes:
        _print_plan(made, traffic, data, rate, show_all)
    if fragment_bytes and not operator.as_json:
        click.echo(
            f"{decimal_size_text(fragment_bytes)} of the stored fragments would move{' too' if moves_replicas else ''}."
        )
    finish(EXIT_DONE if moves_replicas or fragment_bytes else EXIT_WARNING)


def _fragment_bytes(operator: Operator, state: State, made: RebalancePlan, config: Path | None) -> float | None:
    """The bytes of fragments that the plan moves; None where they were not measured."""
    if state.memory is None:
        return None
    ring = state.memory.ring
    now = _now(operator, state, ring, config)
    if now.census is None or not now.census.measured:
        return None
    devices = [device and state.design.topology.get(device.id) for device in made.devices]
    after = ring.changed(devices=devices, table=made.change.after)
    return preview(ring, after, now.used_bytes, now.census.fragment_bytes).fragment_bytes


def _plan_json(made: RebalancePlan, traffic: Traffic, data: float) -> dict[str, Any]:
    before = None if made.before is None else {"balance": made.before.balance, "dispersion": made.before.dispersion}
    return {
        "moves": traffic.moves,
        "bytes": traffic.moves * traffic.replica_bytes if made.before is not None else 0,
        "data_bytes": data,
        "replica_bytes": traffic.replica_bytes,
        "moves_due": traffic.moves_due,
        "dropped": made.change.dropped,
        "locked_partitions": int(np.count_nonzero(made.locked)),
        "steps": [asdict(step) for step in traffic.steps],
        "before": before,
        "after": {"balance": made.after.balance, "dispersion": made.after.dispersion},
        "devices": [
            {**describe(flow.device), "before": flow.before, "in": flow.coming, "out": flow.going, "after": flow.after}
            for flow in traffic.devices
        ],
        "zones": [
            {"from": tier_name(one), "to": tier_name(other), "replicas": count, "bytes": count * traffic.replica_bytes}
            for (one, other), count in traffic.zones.items()
        ],
    }


def _print_plan(made: RebalancePlan, traffic: Traffic, data: float, rate: float, show_all: bool) -> None:
    total = made.design.settings.replica_total
    if made.before is None:
        click.echo(f"First placement: {count_text(total, 'replica')} get a device, no data moves.")
        click.echo(f"Balance will be {made.after.balance:.2f}, dispersion {made.after.dispersion:.2f}.")
        return
    if not made.move_count and not made.change.dropped:
        click.echo("Nothing would move.")
        click.echo(f"Balance is {made.after.balance:.2f}, dispersion {made.after.dispersion:.2f}.")
        return
    size = traffic.moves * traffic.replica_bytes
    click.echo(
        f"{count_text(traffic.moves, 'replica')} of {total:,} would move ({100 * traffic.moves / total:.2f} %): "
        f"{decimal_size_text(size)} at {decimal_size_text(data)} of data"
    )
    if made.change.dropped:
        click.echo(f"{count_text(made.change.dropped, 'replica')} would be dropped, as the replica count is smaller")
    click.echo(f"balance     {made.before.balance:8.2f} -> {made.after.balance:.2f}")
    click.echo(f"dispersion  {made.before.dispersion:8.2f} -> {made.after.dispersion:.2f}")
    click.echo(
        f"{count_text(made.step_count, 'step')}, with never more than one replica of a partition in motion; at "
        f"{decimal_size_text(rate)}/s a device:"
    )
    rows = [
        [index + 1, f"{step.moves:,}", decimal_size_text(step.size_bytes), duration_text(step.duration_s)]
        for index, step in enumerate(traffic.steps)
    ]
    print_table(("step", "replicas", "bytes", "time"), rows)
    if traffic.moves_due < traffic.steps[0].moves if traffic.steps else False:
        click.echo(f"min_part_hours holds some of step 1 back: {count_text(traffic.moves_due, 'replica')} can move now")
    _print_zones(traffic)
    _print_flows(traffic, show_all)


def _print_zones(traffic: Traffic) -> None:
    if not traffic.zones:
        return
    rows = [
        [
            zone_text(tier_name(one)),
            zone_text(tier_name(other)),
            f"{count:,}",
            decimal_size_text(count * traffic.replica_bytes),
        ]
        for (one, other), count in sorted(traffic.zones.items(), key=lambda item: -item[1])
    ]
    click.echo("")
    print_table(("from zone", "to zone", "replicas", "bytes"), rows, left=("from zone", "to zone"))


def _print_flows(traffic: Traffic, show_all: bool) -> None:
    flows = sorted(traffic.devices, key=lambda flow: -max(flow.coming, flow.going))
    shown = flows if show_all else flows[:_LIST_MAX]
    rows = [
        [
            flow.device.id,
            str(flow.device),
            f"{flow.before:,}",
            f"{flow.coming:,}",
            f"{flow.going:,}",
            f"{flow.after:,}",
            decimal_size_text((flow.coming + flow.going) * traffic.replica_bytes),
        ]
        for flow in shown
    ]
    click.echo("")
    print_table(("id", "device", "before", "in", "out", "after", "bytes"), rows, left=("device",))
    if len(shown) < len(flows):
        click.echo(f"and {count_text(len(flows) - len(shown), 'device')} with less to do (--all)")


@click.command(cls=RingCommand)
@click.argument("words", nargs=-1, metavar="[SEARCH]...")
@search_options
@click.option("--data", type=SizeType(), help="User data in the ring, before replication.  [what its devices hold]")
@click.option("--list", "list_all", is_flag=True, help="List all partitions at risk.")
@config_option
@pass_operator
def lose(
    operator: Operator, words: tuple[str, ...], data: float | None, list_all: bool, config: Path | None, **options: Any
) -> None:
    """Show the effect of losing a zone, node or device. Name it like `z2`, `10.0.0.1` or `d7`. Nothing is changed.

    Devices that are down already are included if the cluster answers: that of `ringstead up` beside the topology
    file, or the one that --config names. Exit code 1 if some partition would lose its majority, or objects of a
    storage policy could not be read.
    """
    state = operator.files.read()
    ring = need_ring(state)
    everything = Topology.of(all_devices(state))
    lost = find(everything, searches(words, options))
    now = _now(operator, state, ring, config)
    ids = {device.id for device in lost}
    loss = loss_of(state.design, ring, ids, operator.now_min, now.down)
    replica_bytes = _replica_bytes(ring, now) if data is None else data / ring.part_count
    down, verdict = now.titles(now.down - ids), now.verdict_without(ids).text
    bodies = now.bodies_without(ids)
    if operator.as_json:
        found = _loss_json(loss, lost, replica_bytes)
        operator.answer({**found, "down": down if now.asked else None, "verdict": verdict, "storage_policies": bodies})
    else:
        click.echo("\n".join([verdict, *bodies, ""]))
        holders = [device for device in lost if device.kind == state.design.settings.kind]
        _print_loss(loss, holders, ring, replica_bytes, list_all)
        _print_survivors(loss, state.design, replica_bytes, now)
        if down:
            click.echo(f"Including devices that are already down: {', '.join(down)}.")
        elif not now.asked:
            click.echo("No device was asked, so all others are assumed to be up. To ask them, give --config FILE.")
    unreadable = now.census is not None and now.census.unreadable(now.states, ids)
    finish(EXIT_WARNING if len(loss.below) or len(loss.gone) or unreadable else EXIT_DONE)


def _now(operator: Operator, state: State, ring: Ring, config: Path | None) -> Now:
    """The devices of the ring's cluster as they are, or taken for well where none can be asked. Raises RingCommandError."""
    folder = operator.files.path.parent
    if state.design.settings.kind != "disk" or (config is None and not DataDirectory(folder).exists):
        return Now.assumed(ring)
    try:
        now = cluster_now(folder, config)
    except RingsteadError as error:
        if config is None:
            return Now.assumed(ring)
        raise RingCommandError(str(error)) from error
    if now is not None and now.rings[0].seed != ring.seed:
        raise RingCommandError(f"{config or folder} belongs to another cluster than {operator.files.path}")
    return now or Now.assumed(ring)


def _replica_bytes(ring: Ring, now: Now) -> float | None:
    """What a replica of a partition takes on average, as measured; None where nothing was."""
    replicas = int(np.count_nonzero(np.isin(ring.table, list(now.used_bytes))))
    return sum(map(now.replica_bytes, now.used_bytes)) / replicas if replicas else None


def _loss_json(loss: Loss, lost: list[Device], replica_bytes: float | None) -> dict[str, Any]:
    return {
        "lost": [describe(device) for device in lost],
        "partitions_below_majority": loss.below.tolist(),
        "partitions_gone": loss.gone.tolist(),
        "partitions_with_fewer": loss.fewer,
        "partitions_untouched": loss.untouched,
        "repairs": loss.repairs,
        "repair_bytes": None if replica_bytes is None else loss.repairs * replica_bytes,
        "obstacle": loss.obstacle or None,
        "survivors": _survivors_json(loss),
        "balance": None if loss.quality is None else loss.quality.balance,
        "dispersion": None if loss.quality is None else loss.quality.dispersion,
    }


def _survivors_json(loss: Loss) -> list[dict[str, Any]]:
    carried = loss.carried
    now = {index: int(count) for index, count in enumerate(loss.counts)}
    numbers = sorted({*now, *range(len(carried) if carried is not None else 0)} - {device.id for device in loss.lost})
    return [
        {
            "id": number,
            "now": now.get(number, 0),
            "after_repair": None if carried is None or number >= len(carried) else int(carried[number]),
        }
        for number in numbers
        if now.get(number) or (carried is not None and number < len(carried) and carried[number])
    ]


def _print_loss(loss: Loss, lost: list[Device], ring: Ring, replica_bytes: float | None, list_all: bool) -> None:
    share = 100.0 / ring.part_count
    held = int(ring.table[ring.table != NO_DEVICE].size) - int(loss.counts.sum())
    size = "" if replica_bytes is None else f", {decimal_size_text(held * replica_bytes)}"
    click.echo(f"Without {count_text(len(lost), 'device')} ({held:,} replicas{size}):")
    rows = [
        ["keep all replicas", f"{loss.untouched:,}", f"{share * loss.untouched:.2f}", "nothing happens"],
        ["lose some, keep a majority", f"{loss.fewer:,}", f"{share * loss.fewer:.2f}", "reads and writes go on"],
        [
            "lose their majority",
            f"{len(loss.below):,}",
            f"{share * len(loss.below):.2f}",
            "writes need enough handoffs",
        ],
        [
            "have no replica that answers",
            f"{len(loss.gone):,}",
            f"{share * len(loss.gone):.2f}",
            "their data is unavailable",
        ],
    ]
    print_table(("partitions that", "count", "%", "meaning"), rows, left=("partitions that", "meaning"))
    for what, partitions in (("under a majority", loss.below), ("without any replica", loss.gone)):
        if len(partitions):
            shown = partitions.tolist() if list_all else partitions[:_LIST_MAX].tolist()
            more = "" if len(shown) == len(partitions) else f" … (--list for all {len(partitions):,})"
            click.echo(f"{what}: {' '.join(map(str, shown))}{more}")
    click.echo("")
    if loss.carried is None:
        click.echo(f"The remaining devices can't replace the lost replicas: {loss.obstacle}")
    else:
        assert loss.quality is not None
        size = "" if replica_bytes is None else f" ({decimal_size_text(loss.repairs * replica_bytes)})"
        click.echo(
            f"To recover, {count_text(loss.repairs, 'replica')} are recreated or moved{size}; then balance is "
            f"{loss.quality.balance:.2f}, dispersion {loss.quality.dispersion:.2f}."
        )


def _print_survivors(loss: Loss, design: Design, replica_bytes: float | None, cluster: Now) -> None:
    by_id = {device.id: device for device in design.topology}
    rows: list[list[object]] = []
    for entry in _survivors_json(loss):
        now, then = entry["now"], entry["after_repair"]
        growth: object = "" if then is None or not now else balance_cell(100.0 * then / now - 100.0)
        after = "" if then is None else f"{then:,}"
        name = zone_text(str(by_id.get(entry["id"], ""))) + (" (down)" if entry["id"] in cluster.down else "")
        row = [entry["id"], name, f"{now:,}", after, growth]
        if replica_bytes is not None:
            row.append("" if then is None else decimal_size_text(then * replica_bytes))
        rows.append(row)
    columns = ("id", "survivor", "now", "after repair", "%", "carries")
    print_table(columns if replica_bytes is not None else columns[:-1], rows, left=("survivor",))


COMMANDS = (plan, lose)

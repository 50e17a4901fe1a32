"""`ringstead rebalance`: a ring change from its plan to its end.

    ringstead rebalance                 how far it is
    ringstead rebalance plan            what the next start would copy, from where to where, and how long it takes
    ringstead rebalance start           begin
    ringstead rebalance watch           a progress bar until it is done
    ringstead rebalance throttle 50MB/s --device 20MB/s
    ringstead rebalance pause | resume
    ringstead rebalance grow --zones 4  more zones or devices for a cluster on one machine

What is to change is said with `ringstead ring`: add, drain, set_weight, remove. Commands speak to this machine's files;
orders and rings reach the other nodes by themselves.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from ringstead.commands.figures import parse_rate, size_text
from ringstead.commands.groups import Group
from ringstead.commands.options import RateCommand, config_option, data_option, json_option
from ringstead.commands.output import zone_text
from ringstead.errors import RingsteadError, UsageError
from ringstead.rings.progress_text import BALANCING, DEFAULT_RATES, progress_lines
from ringstead.rings.progress_text import progress_text as progress_text
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from proxy.monitoring.health.bodies import Census
    from proxy.store.storage_classes.policy_table import PolicyTable
    from ring.builder.move_preview import MovePreview
    from ring.moves import MoveOrders
    from ringstead.commands.cluster.device_status import DeviceStatus
    from ringstead.commands.cluster.ring_home import RingHome
    from ringstead.rings.change import NextStep, Progress
    from ringstead.settings.config import ProxyConfig

F = TypeVar("F", bound=Callable[..., Any])
WATCH_S: Final = 0.5
"""How often `watch` looks."""
DONE_EXIT, NOTHING_EXIT = 0, 3


def file_option(function: F) -> F:
    return click.option(
        "-f", "--file", type=click.Path(path_type=Path, dir_okay=False), help="Topology file, with --config."
    )(function)


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]}, cls=Group)
@data_option
@config_option
@file_option
@json_option
@click.pass_context
def rebalance(ctx: click.Context, data: Path, config: Path | None, file: Path | None, as_json: bool) -> None:
    """Move data after a change of the ring.

    Without a command, it shows the progress of the current move.
    """
    ctx.obj = (data, config, file, as_json)
    if ctx.invoked_subcommand is None:
        _show(_home(data, config, file), as_json=as_json)


def _home(data: Path, config: Path | None, file: Path | None) -> RingHome:
    from ringstead.commands.cluster.ring_home import open_home

    home: RingHome = _explained(lambda: open_home(data, config, file))
    return home


def command(name: str, cls: type[click.Command] = click.Command) -> Callable[[F], click.Command]:
    """A subcommand that takes the options that say which cluster it is about, before or behind its name."""

    def decorate(function: F) -> click.Command:
        @rebalance.command(name=name, cls=cls, help=function.__doc__)
        @data_option
        @config_option
        @file_option
        @json_option
        @click.pass_context
        def wrapped(
            ctx: click.Context, /, data: Path, config: Path | None, file: Path | None, as_json: bool, **options: Any
        ) -> None:
            before: tuple[Path, Path | None, Path | None, bool] = ctx.obj
            named = ctx.get_parameter_source("data") is click.core.ParameterSource.COMMANDLINE
            home = _home(data if named else before[0], config or before[1], file or before[2])
            _explained(lambda: function(home, as_json=as_json or before[3], **options))

        for param in getattr(function, "__click_params__", []):
            wrapped.params.insert(0, param)
        return wrapped

    return decorate


def _explained(work: Callable[[], Any]) -> Any:
    """Failures of the files that have an explanation come out as RingsteadError."""
    from ringstead.commands.ring.operator import EXPLAINED

    try:
        return work()
    except EXPLAINED as error:
        raise RingsteadError(str(error)) from error
    except BrokenPipeError:
        raise
    except OSError as error:
        raise RingsteadError(f"{error.filename or 'a file'}: {error.strerror or error}") from error


# ------------------------------------------------------------------------------------------------------- plan and start


def rate_options(function: F) -> F:
    """Add the options `--rate` and `--device-rate`."""
    function = click.option("--device-rate", metavar="RATE", help="Limit for each receiving device.")(function)
    return click.option("--rate", metavar="RATE", help="Limit for the whole cluster, such as 50MB/s.")(function)


@command("plan")
@rate_options
def plan(home: RingHome, as_json: bool, rate: str | None, device_rate: str | None) -> None:
    """Show what `rebalance start` would copy. Sizes come from the stored data. Nothing changes."""
    step, planned = _planned(home)
    _say_plan(home, step, planned, _rates(home, rate, device_rate), as_json)
    _warn_of_policies(home, step, planned)


@command("start")
@rate_options
@click.option("-y", "--yes", is_flag=True, help="Don't ask.")
def start(home: RingHome, as_json: bool, rate: str | None, device_rate: str | None, yes: bool) -> None:
    """Activate the next ring on all nodes, and start moving data."""
    step, planned = _planned(home, starting=True)
    rates = _rates(home, rate, device_rate)
    if not as_json:
        _say_plan(home, step, planned, rates, as_json=False)
    _warn_of_policies(home, step, planned)
    if not as_json and sys.stdin.isatty() and not yes and not click.confirm("Begin?", default=True):
        raise RingsteadError("nothing was changed")
    _begin(home, step, planned, rate, device_rate)
    epoch = step.ring.epoch
    if as_json:
        click.echo(json.dumps({"epoch": epoch, **_plan_json(planned, step.waiting, rates)}))
    else:
        click.echo(f"The ring with epoch {epoch} is in force; `ringstead rebalance watch` shows the progress.")


def _planned(home: RingHome, *, starting: bool = False) -> tuple[NextStep, MovePreview]:
    """The next step, and what it copies. Raises RingsteadError if it could not finish; `starting`: or has to wait."""
    from ringstead.commands.move_conditions import conditions_of
    from ringstead.rings.change import MoveUnderWay, NothingToMove, next_step
    from ringstead.rings.move_rules import Start, may_balance_groups, waits

    home.require_topology_file()
    rings, conditions = home.generations().rings, conditions_of(home.settings, sizes=True)
    under_way = MoveUnderWay("data still moves to the present ring; `ringstead rebalance` shows the progress")
    try:
        step = next_step(
            home.files,
            rings[0],
            int(time.time()) // 60,
            older=rings[1:],
            held_up=waits(rings, conditions),
            balance_groups=may_balance_groups(rings, conditions),
        )
    except NothingToMove:
        if starting and len(rings) > 1:
            raise under_way from None
        raise
    if starting and step.start is Start.LATER:
        raise under_way
    held = held_bytes(home.settings)
    if reason := step.refusal(rings, conditions, held):
        raise RingsteadError(reason)
    return step, step.preview(rings[0], held, conditions.fragments)


def _warn_of_policies(home: RingHome, step: NextStep, planned: MovePreview) -> None:
    """Say on standard error what the next step means for the storage policies."""
    from proxy.monitoring.health.body_loss import removal_warnings
    from proxy.monitoring.health.census import CensusTaker
    from proxy.store.store import ObjectStore
    from ringstead.commands.access import open_cluster, run_command
    from ringstead.rings.policy_advice import known_policies, policy_warnings

    async def read() -> tuple[PolicyTable, Census]:
        async with open_cluster(home.settings) as cluster:
            store = ObjectStore(cluster)
            taker = CensusTaker(store)
            return await known_policies(store), await (taker.take_for_loss() if removing else taker.take())

    ring, after = home.generations().newest, step.ring
    removing = bool({disk.id for disk in ring.disks} - {disk.id for disk in after.disks})
    table, census = run_command(read)
    if table.policies or table.deleted or census.spreads or not census.finished:
        measured = bool(planned.fragment_bytes) or (census.finished and not census.spreads)
        for warning in removal_warnings(census, ring, after) + policy_warnings(table, ring, after, measured=measured):
            click.echo(f"Warning: {warning}.", err=True)


def _begin(home: RingHome, step: NextStep, planned: MovePreview, rate: str | None, device_rate: str | None) -> None:
    from ringstead.rings.change import begin

    given = {"bytes_per_s": rate, "device_bytes_per_s": device_rate}
    rates = {name: parse_rate(text) for name, text in given.items() if text is not None}
    begin(home.files, home.generations(), step, planned, "rebalance start", rates, lambda: _give_services(home))


def _give_services(home: RingHome) -> None:
    """Start the services of new devices on a one-machine cluster, before anybody writes to them."""
    from ringstead.one_machine.device_changes import start_new_services

    if home.directory is not None:
        start_new_services(home.directory)


def held_bytes(settings: ProxyConfig) -> dict[int, float]:
    """What each device holds now, by id; nothing of those that do not answer."""
    return {device.id: float(device.used_bytes) for device in _devices(settings)}


def _devices(settings: ProxyConfig) -> list[DeviceStatus]:
    from ringstead.commands.access import open_cluster, run_command
    from ringstead.commands.cluster.device_status import ask_devices

    async def fetch() -> list[DeviceStatus]:
        async with open_cluster(settings) as cluster:
            return await ask_devices(cluster)

    return run_command(fetch)


def _rates(home: RingHome, rate: str | None, device_rate: str | None) -> tuple[float, float]:
    """The rates that a move would go at: those given, those ordered, or assumed ones."""
    orders = home.generations().state.orders
    whole = parse_rate(rate) if rate else orders.bytes_per_s or DEFAULT_RATES[0]
    device = parse_rate(device_rate) if device_rate else orders.device_bytes_per_s or DEFAULT_RATES[1]
    return whole, device


def _plan_json(planned: MovePreview, waiting: int, rates: tuple[float, float]) -> dict[str, Any]:
    from ring.topology import tier_name

    return {
        "partitions": planned.partitions,
        "replicas": planned.replicas,
        "bytes": planned.size_bytes,
        "fragment_bytes": planned.fragment_bytes,
        "duration_s": planned.duration_s(*rates),
        "bytes_per_s": rates[0],
        "device_bytes_per_s": rates[1],
        "replicas_waiting": waiting,
        "zones": [
            {"from": tier_name(one), "to": tier_name(other), "replicas": count, "bytes": size}
            for (one, other), (count, size) in planned.zones.items()
        ],
        "into": planned.into,
        "out_of": planned.out_of,
        "held_after": planned.held_after,
    }


def _say_plan(home: RingHome, step: NextStep, planned: MovePreview, rates: tuple[float, float], as_json: bool) -> None:
    from ring.device_classes import weight_of
    from ring.topology import tier_name
    from ringstead.commands.output import count_text, print_table

    waiting = step.waiting
    if as_json:
        click.echo(json.dumps(_plan_json(planned, waiting, rates)))
        return
    if step.ring.balanced_groups and not home.generations().newest.balanced_groups:
        click.echo(BALANCING)
    if planned.copies_data:
        replicas = f"{count_text(planned.replicas, 'replica')} of {count_text(planned.partitions, 'partition')}"
        fragments = f"{size_text(planned.fragment_bytes)} of fragments"
        what = [replicas] if planned.replicas else []
        if planned.fragment_bytes:
            what.append(fragments)
        duration = short_duration(planned.duration_s(*rates))
        click.echo(
            f"{' and '.join(what)} move: "
            f"{size_text(planned.size_bytes)}, about {duration} at {size_text(rates[0])}/s "
            f"in all and {size_text(rates[1])}/s to a device"
        )
    else:
        click.echo("No data moves: every replica is already in place; only the ring changes")
    rows = [
        [zone_text(tier_name(one)), zone_text(tier_name(other)), f"{count:,}", size_text(size)]
        for (one, other), (count, size) in sorted(planned.zones.items(), key=lambda item: -item[1][1])
    ]
    if rows:
        print_table(("from zone", "to zone", "replicas", "bytes"), rows, left=("from zone", "to zone"))
    if planned.size_bytes:
        held = planned.held_after
        fullest = max(filter(weight_of, step.ring.disks), key=lambda disk: held[disk.id] / weight_of(disk))
        click.echo(f"Then {fullest.name} is the fullest for its weight, with {size_text(held[fullest.id])}")
    if waiting:
        click.echo(f"{count_text(waiting, 'replica')} wait for the step after this one: start again when it is done")


# ------------------------------------------------------------------------------------------------------------- orders


def _order(home: RingHome, change: Callable[[MoveOrders], MoveOrders], as_json: bool) -> None:
    from ring.moves import give_orders
    from ringstead.rings.change import now_us

    orders = give_orders(home.settings.ring_file, now_us(), change)
    if as_json:
        click.echo(
            json.dumps(
                {
                    "paused": orders.paused,
                    "bytes_per_s": orders.bytes_per_s or None,
                    "device_bytes_per_s": orders.device_bytes_per_s or None,
                }
            )
        )
        return
    limits = _limits_text(orders.bytes_per_s, orders.device_bytes_per_s)
    click.echo(f"Moves are {'held' if orders.paused else 'not held'}; {limits}. All nodes follow within seconds.")


def _limits_text(whole: float, device: float) -> str:
    if not whole and not device:
        return "as fast as replicators are set to"
    parts = [f"{size_text(whole)}/s in all"] if whole else []
    return " and ".join([*parts, *([f"{size_text(device)}/s to a device"] if device else [])])


@command("pause")
def pause(home: RingHome, as_json: bool) -> None:
    """Pause the move. Partitions in progress are finished, and repairs continue."""
    _order(home, lambda orders: replace(orders, paused=True), as_json)


@command("resume")
def resume(home: RingHome, as_json: bool) -> None:
    """Resume a paused move."""
    _order(home, lambda orders: replace(orders, paused=False), as_json)


@command("throttle", RateCommand)
@click.argument("rate", required=False)
@click.option("--device", "device_rate", metavar="RATE", help="Limit for each receiving device; `none` for no limit.")
def throttle(home: RingHome, as_json: bool, rate: str | None, device_rate: str | None) -> None:
    """Limit the bandwidth of moves.

    Examples: `throttle 50MB/s`, `throttle --device 20MB/s`, `throttle none`. The limit applies at once, on all nodes.
    """
    if rate is None and device_rate is None:
        raise UsageError("say how much: `throttle 50MB/s`, `--device 20MB/s`, or `none`")

    def change(orders: MoveOrders) -> MoveOrders:
        return replace(
            orders,
            bytes_per_s=_limit(rate, orders.bytes_per_s),
            device_bytes_per_s=_limit(device_rate, orders.device_bytes_per_s),
        )

    _order(home, change, as_json)


def _limit(text: str | None, before: float) -> float:
    """A limit as it was typed; what it was, where nothing was. 0: no limit."""
    return before if text is None else 0.0 if text == "none" else parse_rate(text)


# ----------------------------------------------------------------------------------------------------------- progress


def _show(home: RingHome, *, as_json: bool) -> None:
    from ringstead.commands.move_conditions import follow_move

    found = next(follow_move(home.settings, home.generations()))
    click.echo(json.dumps(found.as_json()) if as_json else progress_lines(found))
    if not found.answering:
        _require_cluster(home)


def _require_cluster(home: RingHome) -> None:
    """Raise ClusterDown where not even a device answers: what the files say is then not what happens."""
    from ringstead.commands.cluster.device_status import require_one_up

    require_one_up(_devices(home.settings))


@command("status")
def status(home: RingHome, as_json: bool) -> None:
    """Show the progress of the current move."""
    _show(home, as_json=as_json)


@command("watch")
@click.option("--timeout", "timeout_s", type=float, help="Give up after this many seconds (exit code 3).")
def watch(home: RingHome, as_json: bool, timeout_s: float | None) -> None:
    """Show a progress bar until the move is done. Without a terminal, it prints lines."""
    import threading

    from ringstead.commands.move_conditions import follow_move
    from ringstead.rings.change import progress

    generations = home.generations()
    ending_s = time.monotonic() + timeout_s if timeout_s is not None else None
    waiting = threading.Event()
    if not progress(home.settings, generations).answering:
        _require_cluster(home)
    with _bar(as_json) as show:
        for found in follow_move(home.settings, generations):
            show(found)
            if not found.under_way:
                return
            if ending_s is not None and time.monotonic() > ending_s:
                click.get_current_context().exit(NOTHING_EXIT)
            waiting.wait(WATCH_S)


class _bar:  # noqa: N801 (used as a function)
    """Shows progress: a bar on a terminal, else a line (or JSON) whenever something has changed."""

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._last = ""
        self._progress: Any = None
        self._task: Any = None

    def __enter__(self) -> Callable[[Progress], None]:
        if self._as_json or not sys.stdout.isatty():
            return self._say
        from rich.progress import BarColumn, TextColumn
        from rich.progress import Progress as Bar

        self._progress = Bar(BarColumn(bar_width=24), TextColumn("{task.description}"))
        self._task = self._progress.add_task("", total=1.0)
        self._progress.start()
        return self._draw

    def __exit__(self, *_: object) -> None:
        if self._progress is not None:
            self._progress.stop()

    def _draw(self, found: Progress) -> None:
        share = 1.0 if not found.under_way else found.share
        self._progress.update(self._task, completed=share, description=progress_lines(found))

    def _say(self, found: Progress) -> None:
        text = progress_lines(found)
        if text != self._last:
            self._last = text
            click.echo(json.dumps(found.as_json()) if self._as_json else text)


# ------------------------------------------------------------------------------------------------------------- growing


@command("grow")
@click.option("--zones", type=int, help="Zones in all.")
@click.option("--devices-per-zone", type=int, help="Devices in each zone.")
@rate_options
def grow(
    home: RingHome,
    as_json: bool,
    zones: int | None,
    devices_per_zone: int | None,
    rate: str | None,
    device_rate: str | None,
) -> None:
    """Add zones or devices to a one-machine cluster. Data starts moving to them.

    Exit code 3: all that was asked for is there.
    """
    from ringstead.commands.cluster.ring_growth import add_missing, not_in_force

    home.require_topology_file()
    if home.directory is None:
        raise UsageError(
            "`grow` is for a cluster on one machine; elsewhere: `ringstead ring add`, then `rebalance start`"
        )
    if zones is None and devices_per_zone is None:
        raise UsageError("give the new size: `--zones N`, `--devices-per-zone N`")
    generations = home.generations()
    add_missing(home, zones, devices_per_zone)
    added = not_in_force(home, generations.newest)
    if not added:
        if not as_json:
            click.echo("The cluster already has that size.")
        click.get_current_context().exit(NOTHING_EXIT)
    step, planned = _planned(home, starting=True)
    _begin(home, step, planned, rate, device_rate)
    names = ", ".join(added)
    if as_json:
        click.echo(json.dumps({"added": added, "epoch": step.ring.epoch}))
    elif generations.moving and not planned.replicas:
        click.echo(f"{names} joined; when the present move has ended, `ringstead rebalance start` moves data there.")
    else:
        click.echo(f"{names} joined; data moves there (`ringstead rebalance watch` shows the progress).")

"""A ring change from its plan to its end.

Invariant: data moves only after the plan was shown, and only if it is still that plan.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import trio

from proxy.store.model import StoreError
from ring.builder.measure import device_counts
from ring.device_classes import class_text, weight_of
from ring.moves import MoveOrders, give_orders
from ring.ring import Ring
from ring.topology import Device, tier_name
from ringstead.api.console.cluster.ring_plans import (
    ONE_MACHINE,
    RingChangePlan,
    conditions_of,
    directory_of,
    next_plan,
    with_topology,
)
from ringstead.api.console.cluster.survey import sentence, survey
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Done,
    Field,
    Form,
    Meter,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Tile,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.errors import RingsteadError
from ringstead.rings.change import Progress, now_us, progress
from ringstead.rings.files import RingFiles
from ringstead.rings.in_force import load_generations
from ringstead.rings.move_rules import waits
from ringstead.rings.progress_text import DEFAULT_RATES, progress_text
from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import short_duration
from scheduler.formats.public_names import zone_label

routes = Routes()


@routes.page("/ring", "Ring", ADMIN, menu=Menu("Object store", "arrow-path", 30))
async def ring_page(visit: Visit) -> Page:
    settings = visit.backend.proxy
    generations = await trio.to_thread.run_sync(load_generations, settings.ring_file)
    found, ring = await trio.to_thread.run_sync(progress, settings, generations), generations.newest
    tiles = [
        Tile("Epoch", ring.epoch),
        Tile("Copies", f"{ring.replica_count:g}"),
        Tile("Partitions", ring.part_count),
        Tile("Devices", len(list(ring.disks))),
    ]
    blocks: list[Block] = [Beside(tiles)]
    if found.under_way:
        # By the survey's rings: it knows nothing of the devices of a ring that is a moment newer.
        held_up = waits((await survey(visit)).rings, await conditions_of(visit))
        blocks.append(_progress(replace(found, waits=tuple(map(str, held_up)))))
    try:
        if plan := await next_plan(visit):
            blocks += _plan_blocks(plan, generations.state.orders)
        elif not found.under_way:
            advice = "" if directory_of(visit).exists else "Plan changes with `ringstead rebalance plan`."
            blocks.append(Notice("No data is moving", "good", [advice]))
        if not plan:
            blocks.append(_distribution(ring))
        if ONE_MACHINE.allows(visit):
            blocks.append(await _history(visit))
    except (Refused, RingsteadError, StoreError) as error:
        blocks.append(Notice("No change can be planned", "warn", [sentence(str(error))]))
    return Page("Ring", blocks, subtitle="Which devices hold which data.", buttons=[Button("/devices/add")])


def _distribution(ring: Ring) -> Table[Device]:
    counts = [int(count) for count in device_counts(ring.table, len(ring.devices))]
    shares = [count / ring.part_count for count in counts]
    return Table(
        sorted(ring.disks, key=lambda disk: disk.tiers),
        {
            "Device": lambda disk: disk.name,
            "Zone": lambda disk: zone_label(tier_name(disk.tiers[1])),
            "Weight": lambda disk: f"{weight_of(disk):g}",
            "Partitions": lambda disk: counts[disk.id],
            "Has a copy of": lambda disk: Meter(shares[disk.id], f"{shares[disk.id]:.1%} of all data", progress=True),
        },
        title="Distribution",
    )


def _progress(found: Progress) -> Notice:
    limit = f"At most {size_text(found.bytes_per_s)}/s." if found.bytes_per_s else ""
    return Notice(
        "The move is paused" if found.paused else "The move is waiting" if found.waits else "Data is moving",
        "warn" if found.paused or found.problem or found.waits else "busy",
        [Meter(found.share, sentence(progress_text(found)), progress=True), *map(sentence, found.waits), limit],
        [Button("/ring/resume" if found.paused else "/ring/pause"), Button("/ring/throttle")],
    )


def _summary(plan: RingChangePlan, orders: MoveOrders) -> str:
    moves, rate = plan.moves, orders.bytes_per_s or DEFAULT_RATES[0]
    if not moves.copies_data:
        return "No data moves."
    duration = short_duration(max(1, moves.duration_s(rate, orders.device_bytes_per_s or DEFAULT_RATES[1])))
    what = [f"{moves.replicas:,} replicas"] if moves.replicas else []
    if moves.fragment_bytes:
        what.append(f"{size_text(moves.fragment_bytes)} of fragments")
    return f"{' and '.join(what)} move: {size_text(moves.size_bytes)}, about {duration} at {size_text(rate)}/s."


def _plan_blocks(plan: RingChangePlan, orders: MoveOrders) -> Iterator[Block]:
    buttons = [Button("/ring/discard")]
    if plan.can_start:
        buttons.append(Button("/ring/start", primary=True))
    yield Notice("A change is planned", "busy", [_summary(plan, orders), *plan.notes], buttons)
    yield plan_table(plan)


def plan_table(plan: RingChangePlan) -> Table[Device]:
    old, new = ({disk.id: disk for disk in ring.disks} for ring in (plan.before, plan.after))
    before, after = (
        dict(enumerate(device_counts(ring.table, len(ring.devices)))) for ring in (plan.before, plan.after)
    )

    def change(disk: Device) -> Cell:
        if disk.id not in old or disk.id not in new:
            return Badge("added", "good") if disk.id in new else Badge("removed", "bad")
        if weight_of(old[disk.id]) != weight_of(disk):
            return Badge(f"weight {weight_of(disk):g}", "warn")
        return "" if class_text(old[disk.id]) == class_text(disk) else Badge(class_text(disk) or "no class", "warn")

    return Table(
        sorted((old | new).values(), key=lambda disk: disk.tiers),
        {
            "Device": lambda disk: (disk.name, change(disk)),
            "Zone": lambda disk: zone_label(tier_name(disk.tiers[1])),
            "Replicas": lambda disk: f"{before.get(disk.id, 0):,} → {after.get(disk.id, 0):,}",
            "Receives": lambda disk: Size(plan.moves.into.get(disk.id, 0)),
            "Then holds": lambda disk: Size(plan.moves.held_after.get(disk.id, 0)),
        },
        title="Plan",
    )


async def _history(visit: Visit) -> Block:
    """What operators did: not the file's first version, nor the hosts that the controller enters."""
    versions = await with_topology(visit, lambda changes: changes.files.versions())
    return Table(
        [one for one in reversed(versions) if one.number > 1 and not one.command.startswith("controller ")],
        {"Change": lambda one: one.command, "By": lambda one: one.who, "Time": lambda one: Time(one.time_s)},
        title="History",
        empty="No changes yet.",
        name="history_",
    )


def _orders(visit: Visit) -> MoveOrders:
    return RingFiles(visit.backend.proxy.ring_file).state().orders


def _rate_field(visit: Visit) -> Field:
    rate = _orders(visit).bytes_per_s
    help_ = "For the whole cluster, such as 50 MiB. Empty means the replicators' own limits."
    return Field("rate", "Limit per second", value=size_text(rate) if rate else "", help=help_)


def approval_form(visit: Visit, plan: RingChangePlan | None) -> Form:
    if plan is None:
        raise Refused("There is nothing to change.", 409)
    fields = [_rate_field(visit), Field("plan", "", "hidden", value=plan.digest)]
    return Form(fields, " ".join([_summary(plan, _orders(visit)), *plan.notes]), blocks=[plan_table(plan)])


async def approve(visit: Visit, plan: RingChangePlan | None) -> str:
    """Start a plan if it is the one that the form showed; -> what was done."""
    rate = visit.size_bytes("rate", 0)
    if plan is None or plan.digest != visit.text("plan"):
        raise Refused("The plan has changed meanwhile. Nothing was started; look at it again.", 409)
    await plan.start(rate)
    return (
        f"Started the move to epoch {plan.after.epoch}"
        if plan.moves.copies_data
        else "Changed the cluster; no data moves"
    )


async def _start_form(visit: Visit) -> Form:
    return approval_form(visit, await next_plan(visit))


@routes.action("/ring/start", "Start the move", ADMIN, form=_start_form)
async def start(visit: Visit) -> Done:
    return Done(await approve(visit, await next_plan(visit)))


@routes.action("/ring/discard", "Discard", ONE_MACHINE, form=Form(intro="Forget the planned changes to devices."))
async def discard(visit: Visit) -> Done:
    await with_topology(visit, lambda changes: changes.discard())
    return Done("Discarded the planned changes to devices")


@routes.action("/ring/pause", "Pause", ADMIN)
async def pause(visit: Visit) -> Done:
    await _order(visit, paused=True)
    return Done("Paused the move. Repairs go on")


@routes.action("/ring/resume", "Resume", ADMIN)
async def resume(visit: Visit) -> Done:
    await _order(visit, paused=False)
    return Done("Resumed the move")


async def _throttle_form(visit: Visit) -> Form:
    return Form([_rate_field(visit)])


@routes.action("/ring/throttle", "Limit speed", ADMIN, form=_throttle_form)
async def throttle(visit: Visit) -> Done:
    rate = visit.size_bytes("rate", 0)
    await _order(visit, bytes_per_s=float(rate))
    return Done(f"Limited moves to {size_text(rate)}/s" if rate else "Removed the limit on moves")


async def _order(visit: Visit, **changes: Any) -> None:
    path = visit.backend.proxy.ring_file
    try:
        await trio.to_thread.run_sync(give_orders, path, now_us(), lambda orders: replace(orders, **changes))
    except (ValueError, OSError) as error:
        raise Refused(str(error), 409) from error

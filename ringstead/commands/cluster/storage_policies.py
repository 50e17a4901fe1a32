"""`ringstead storage-policy`: how the bodies of large objects are stored, and which layouts suit this cluster."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from ringstead.commands.figures import size_text
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import count_text, print_table
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from proxy.store.policies.policy import StoragePolicy
    from proxy.store.storage_classes.policy_table import PolicyTable
    from proxy.store.store import ObjectStore
    from ring.layout_plan import Assessment, LayoutPlan
    from ring.layouts import Layout
    from ring.ring import Ring

T = TypeVar("T")
_CODE: Final = re.compile(r"\s*([0-9]{1,3})\s*\+\s*([0-9]{1,3})\s*")
_class_option = click.option(
    "--device-class", type=click.Choice(["ssd", "hdd"], case_sensitive=False), help="Only on devices of this class."
)


@click.group(name="storage-policy", cls=Group)
def storage_policy() -> None:
    """Erasure coding, replicas and device classes."""


@storage_policy.command()
@click.argument("name")
@click.option("--ec", metavar="K+M", help="Erasure coding with K data and M parity fragments, such as 4+2.")
@click.option("--replicas", type=click.IntRange(1, 16), help="Number of full copies.")
@_class_option
@click.option("--storage-class", default="", metavar="CLASS", help="S3 clients choose it by this, such as STANDARD_IA.")
@click.option("--default", is_flag=True, help="New buckets get it.")
@click.option("--force", is_flag=True, help="Also if it would not survive the loss of a zone.")
@data_option
@config_option
@json_option
def create(
    name: str,
    ec: str | None,
    replicas: int | None,
    device_class: str | None,
    storage_class: str,
    default: bool,
    force: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Create a policy. It can't be changed afterwards."""
    from proxy.store.policies.policy import StoragePolicy
    from proxy.store.storage_classes.policy_table import class_warning
    from ring.layout_checks import survives_a_zone
    from ring.layouts import Layout

    if (ec is None) == (replicas is None):
        raise UsageError("give either --ec K+M or --replicas N; `ringstead storage-policy plan` shows what fits")
    layout = Layout(1, replicas - 1, device_class or "") if replicas else _parse_code(str(ec), device_class)

    async def work(store: ObjectStore) -> dict[str, Any]:
        ring = store.cluster.ring
        policy = StoragePolicy(name, layout, zone_safe=not force or survives_a_zone(ring, layout))
        return _describe(ring, await store.policies.create(policy, storage_class.upper(), default=default), policy)

    made = _run(data, config, work)
    if as_json:
        click.echo(json.dumps(made))
        return
    click.echo(f"Created {name}: {layout}, {made['overhead']:.2f} bytes on disk for each byte.")
    if not made["zone_safe"]:
        click.echo("Warning: its objects do not survive the loss of a zone.")
    if made["default"]:
        click.echo("New buckets get it. `ringstead bucket convert` changes existing ones.")
    else:
        click.echo(f"To use it: ringstead bucket create BUCKET --project PROJECT --policy {name}")
    if made["storage_class"]:
        click.echo(f"S3 clients choose it for an object with the storage class {made['storage_class']}.")
        if warning := class_warning(made["storage_class"]):
            click.echo(f"Warning: {warning}")


@storage_policy.command(name="list")
@data_option
@config_option
@json_option
def list_(data: Path, config: Path | None, as_json: bool) -> None:
    """List the policies."""

    async def work(store: ObjectStore) -> list[dict[str, Any]]:
        table = await store.policies.stored()
        return [_describe(store.cluster.ring, table, policy) for policy in (None, *table.policies)]

    policies = _run(data, config, work)
    if as_json:
        click.echo(json.dumps(policies))
        return
    columns = ["NAME", "LAYOUT", "OVERHEAD", "STORAGE CLASS", "NOTES"]
    rows = [
        [one["name"], one["layout"], f"{one['overhead']:.2f}x", one["storage_class"] or "", ", ".join(_notes(one))]
        for one in policies
    ]
    print_table(columns, rows, left=[column for column in columns if column != "OVERHEAD"])


@storage_policy.command()
@click.argument("name")
@data_option
@config_option
@json_option
def show(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a policy's capacity and the failures that it survives. Both are for the current devices."""

    async def work(store: ObjectStore) -> dict[str, Any]:
        table = await store.policies.stored()
        policy = table.named(name)
        planned, measured = await _plan(store, [policy.layout] if policy else [])
        same = (one for one in planned.assessments[bool(policy) :] if policy is None or one.layout == policy.layout)
        figures = next((_figures(one, measured) for one in same), {})
        return figures | _describe(store.cluster.ring, table, policy)

    one = _run(data, config, work)
    if as_json:
        click.echo(json.dumps(one))
        return
    facts = {"layout": one["layout"], "overhead": f"{one['overhead']:.2f}x", "storage class": one["storage_class"]}
    if "survives" in one:
        survives = [count_text(count, what.removesuffix("s")) for what, count in one["survives"].items() if count]
        facts |= {
            "usable": _usable_text(one),
            "may be lost": " or ".join(survives) or "nothing",
            "writes, device down": _writes_text(one, "device"),
            "writes, zone down": _writes_text(one, "zone"),
        }
    click.echo(one["name"])
    for what, value in {**facts, "notes": ", ".join(_notes(one))}.items():
        if value:
            click.echo(f"  {what:20} {value}")


@storage_policy.command(name="default")
@click.argument("name")
@data_option
@config_option
@json_option
def set_default(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Choose the policy of new buckets. The name `default` is the built-in policy."""

    async def work(store: ObjectStore) -> dict[str, Any]:
        table = await store.policies.set_default(name)
        return _describe(store.cluster.ring, table, table.default)

    one = _run(data, config, work)
    said = f"New buckets get {one['name']} ({one['layout']}). Existing buckets keep their policy."
    click.echo(json.dumps(one) if as_json else said)


@storage_policy.command()
@click.argument("name")
@data_option
@config_option
@json_option
def delete(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Stop offering a policy and its storage class. Buckets and objects that have it keep it."""
    deleted = _run(data, config, lambda store: store.policies.delete(name)).deleted[-1]
    said = f"Deleted {deleted.name}. Buckets and objects that have it keep it until `ringstead bucket convert`."
    click.echo(json.dumps({"deleted": deleted.name}) if as_json else said)


@storage_policy.command()
@click.option("--ec", "codes", multiple=True, metavar="K+M", help="Also show this code; may be repeated.")
@_class_option
@data_option
@config_option
@json_option
def plan(codes: tuple[str, ...], device_class: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Compare layouts for these devices, and recommend one.

    It shows each layout's capacity and the failures that it survives.
    """
    from ring.layout_checks import check_layout
    from ring.layouts import LayoutError
    from ringstead.rings.policy_advice import create_command, recommendation

    asked = [_parse_code(code, device_class) for code in codes]

    async def work(store: ObjectStore) -> tuple[PolicyTable, LayoutPlan, bool]:
        try:
            for layout in asked:
                check_layout(store.cluster.ring, layout, zone_safe=False)
        except LayoutError as error:
            raise UsageError(str(error)) from None
        table = await store.policies.table()
        return table, *await _plan(store, [*asked, *(policy.layout for policy in table.policies)], device_class)

    table, planned, measured = _run(data, config, work)
    best = planned.recommended
    existing = next((policy.name for policy in table.policies if best and policy.layout == best.layout), None)
    command = create_command(best.layout) if best and not existing else None
    layouts = [_figures(one, measured) for one in planned.assessments]
    if as_json:
        recommended = best and {**_figures(best, measured), "policy": existing, "command": command}
        click.echo(json.dumps({"layouts": layouts, "recommended": recommended}))
        return
    _print_plan(layouts)
    click.echo(f"\n{recommendation(planned)}")
    if best:
        click.echo(f"The policy {existing} has that layout." if existing else f"Recommended:\n\n  {command}")


def _print_plan(layouts: list[dict[str, Any]]) -> None:
    columns = ["LAYOUT", "OVERHEAD", "USABLE", "DEVICES", "NODES", "ZONES", "DEVICE DOWN", "ZONE DOWN"]
    rows = [
        [
            one["layout"] + (" (built-in)" if one["built_in"] else ""),
            f"{one['overhead']:.2f}x",
            _usable_text(one),
            *one["survives"].values(),
            _writes_text(one, "device"),
            _writes_text(one, "zone"),
        ]
        for one in layouts
    ]
    print_table(columns, rows, left=["LAYOUT", "DEVICE DOWN", "ZONE DOWN"])
    click.echo("\nUSABLE: until the first device is full, if this layout had the devices to itself.")
    click.echo("DEVICES, NODES, ZONES: how many can be lost at once without losing data. 0 zones needs --force.")
    click.echo("DOWN: how new objects are stored meanwhile. Those that miss their layout are converted later.")


def _parse_code(text: str, device_class: str | None) -> Layout:
    from ring.layouts import Layout, LayoutError

    match = _CODE.fullmatch(text)
    if match is None or int(match[1]) < 2 or int(match[2]) < 1:
        raise UsageError(f"--ec {text!r}: write K+M, such as 4+2, with at least 2 data fragments and 1 parity fragment")
    try:
        return Layout(int(match[1]), int(match[2]), device_class or "")
    except LayoutError as error:
        raise UsageError(f"--ec {text}: {error}") from None


async def _plan(store: ObjectStore, also: list[Layout], device_class: str | None = None) -> tuple[LayoutPlan, bool]:
    """The plan, and whether its sizes are bytes. Raises UsageError."""
    from proxy.monitoring.health.asking import ask_statistics
    from ring.layout_plan import holders, plan_layouts
    from ringstead.rings.policy_advice import device_sizes

    cluster = store.cluster
    if device_class and not holders(cluster.ring, device_class):
        raise UsageError(f"no device has the class {device_class}; see `ringstead node set-class` or `ring set_class`")
    sizes = device_sizes(cluster, await ask_statistics(cluster))
    return plan_layouts(cluster.ring, sizes, also, device_class), bool(sizes)


def _describe(ring: Ring, table: PolicyTable, policy: StoragePolicy | None) -> dict[str, Any]:
    from proxy.store.storage_classes.policy_table import name_of
    from ring.layout_plan import ring_layout
    from ringstead.rings.policy_advice import problem_of

    return {
        "name": name_of(policy),
        **_layout_json(policy.layout if policy else ring_layout(ring)),
        "built_in": policy is None,
        "default": policy == table.default,
        "storage_class": table.class_of(policy) or None,
        "zone_safe": policy is None or policy.zone_safe,
        "problem": (problem_of(ring, policy) if policy else "") or None,
    }


def _layout_json(layout: Layout) -> dict[str, Any]:
    return {
        "layout": str(layout),
        "data_count": layout.data_count,
        "parity_count": layout.parity_count,
        "device_class": layout.device_class or None,
        "overhead": layout.width / layout.data_count,
    }


def _figures(one: Assessment, measured: bool) -> dict[str, Any]:
    return {
        **_layout_json(one.layout),
        "built_in": one.built_in,
        "usable_bytes": round(one.usable) if measured else None,
        "usable_share": one.usable / one.raw,
        "survives": {"devices": one.devices_survived, "nodes": one.nodes_survived, "zones": one.zones_survived},
        "kept_with_device_down": one.kept_with_device_down,
        "kept_with_zone_down": one.kept_with_zone_down,
    }


def _usable_text(one: dict[str, Any]) -> str:
    return f"{one['usable_share']:.0%}" if one["usable_bytes"] is None else size_text(one["usable_bytes"])


def _writes_text(one: dict[str, Any], down: str) -> str:
    from ringstead.rings.policy_advice import writes_text

    return writes_text(one["data_count"], kept=one[f"kept_with_{down}_down"])


def _notes(one: dict[str, Any]) -> list[str]:
    notes = [
        "built-in" if one["built_in"] else "",
        "for new buckets" if one["default"] else "",
        "" if one["zone_safe"] else "not zone-safe",
    ]
    return list(filter(None, [*notes, one["problem"]]))


def _run(data: Path, config: Path | None, work: Callable[[ObjectStore], Awaitable[T]]) -> T:
    from ringstead.commands.access import with_store

    return with_store(data, config, work)

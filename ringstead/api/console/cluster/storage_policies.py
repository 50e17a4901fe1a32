"""The storage policies and the plan of layouts, as `ringstead storage-policy` has them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from proxy.store.model import NoSuchPolicy, PolicyRefused
from proxy.store.policies.policy import StoragePolicy
from proxy.store.storage_classes.policy_table import STORAGE_CLASSES, PolicyTable, class_warning, name_of
from ring.layout_checks import survives_a_zone
from ring.layout_plan import Assessment, LayoutPlan, plan_layouts, ring_layout
from ring.layouts import Layout
from ring.ring import Ring
from ringstead.api.console.cluster.survey import sentence, survey
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Done,
    Field,
    Form,
    Notice,
    Page,
    Refused,
    Size,
    Table,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.rings.policy_advice import (
    device_sizes,
    has_code,
    known_policies,
    layout_text,
    problem_of,
    recommendation,
    suggested_name,
    writes_text,
)
from ringstead_common.counts import count_text

routes = Routes()

PATH: Final = "/storage-policies"
_CLASSES: Final = {"": "None"} | {name: name for name in STORAGE_CLASSES}


@dataclass
class _LastPlan:
    """Pages refresh every few seconds, and the plan of a large ring takes about as long."""

    inputs: object = None
    plan: LayoutPlan | None = None


def _last_plan(_: object) -> _LastPlan:
    return _LastPlan()


async def _plan(visit: Visit, table: PolicyTable) -> LayoutPlan:
    cluster, last = visit.backend.cluster, visit.shared(_last_plan)
    sizes = device_sizes(cluster, {disk.device.id: disk.figures for disk in (await survey(visit)).disks})
    inputs = (cluster.ring, sizes, [policy.layout for policy in table.policies])
    if last.plan is None or last.inputs != inputs:
        last.inputs, last.plan = inputs, await trio.to_thread.run_sync(plan_layouts, *inputs)
    return last.plan


async def suggestions(visit: Visit) -> list[Notice]:
    """A notice for administrators, if erasure coding suits the disks and no policy uses it."""
    table = await known_policies(visit.backend.store)
    if has_code(table) or (plan := await _plan(visit, table)).recommended is None:
        return []
    button = Button(f"{PATH}/create") if visit.path == PATH else Button(PATH)
    return [Notice("These disks allow erasure coding", "plain", [recommendation(plan)], [button])]


@routes.page(PATH, "Storage policies", ADMIN, menu=Menu("Object store", "square-3-stack-3d", 25))
async def policies(visit: Visit) -> Page:
    table, ring = await visit.backend.store.policies.table(), visit.backend.cluster.ring
    plan = await _plan(visit, table)
    blocks: list[Block] = [*await suggestions(visit), _policy_table(table, ring), _plan_table(plan)]
    subtitle = "How large objects are stored. Objects up to 128 KiB are always replicated."
    return Page("Storage policies", blocks, subtitle=subtitle, buttons=[Button(f"{PATH}/create", primary=True)])


def _policy_table(table: PolicyTable, ring: Ring) -> Table[StoragePolicy | None]:
    def notes(policy: StoragePolicy | None) -> Cell:
        found = [Badge("for new buckets", "good")] if policy == table.default else []
        if policy is None:
            return (*found, Badge("built-in"))
        problem = problem_of(ring, policy)
        if not policy.zone_safe:
            found.append(Badge("not zone-safe", "warn"))
        return (*found, problem and Badge(problem, "bad"))

    return Table(
        [None, *table.policies],
        {
            "Name": name_of,
            "Layout": lambda policy: str(policy.layout if policy else ring_layout(ring)),
            "S3 storage class": table.class_of,
            "Notes": notes,
        },
        title="Policies",
        key=lambda policy: {"name": name_of(policy)},
        actions=[f"{PATH}/default", f"{PATH}/delete"],
        offers=lambda policy, path: policy != table.default and (policy is not None or path.endswith("/default")),
        name="policies",
    )


def _plan_table(plan: LayoutPlan) -> Table[Assessment]:
    def survives(one: Assessment) -> Cell:
        counts = {"device": one.devices_survived, "node": one.nodes_survived, "zone": one.zones_survived}
        text = " or ".join(count_text(count, what) for what, count in counts.items() if count)
        return text if one.zones_survived else (text, Badge("not zone-safe", "warn"))

    def layout_cell(one: Assessment) -> Cell:
        if one == plan.recommended:
            return layout_text(one), Badge("recommended", "good")
        return (layout_text(one),)

    return Table(
        plan.assessments,
        {
            "Layout": layout_cell,
            "Overhead": lambda one: f"{one.overhead:.2f}x",
            "Usable": lambda one: Size(one.usable),
            "Survives the loss of": survives,
            "Writes, device down": lambda one: writes_text(one.layout.data_count, kept=one.kept_with_device_down),
            "Writes, zone down": lambda one: writes_text(one.layout.data_count, kept=one.kept_with_zone_down),
        },
        title="Layouts that fit these devices",
        name="layouts",
    )


async def _choices(visit: Visit) -> tuple[dict[str, Layout], Assessment | None]:
    """The layouts that a new policy can have, by their text, and the recommended one."""
    plan = await _plan(visit, await visit.backend.store.policies.table())
    return {str(one.layout): one.layout for one in plan.assessments[1:]}, plan.recommended


async def _create_form(visit: Visit) -> Form:
    layouts, best = await _choices(visit)
    if not layouts:
        raise Refused("The cluster has too few devices for another policy. Add devices first.", 409)
    fields = [
        Field("name", "Name", required=True, value=suggested_name(best.layout) if best else ""),
        Field("layout", "Layout", "select", value=str(best.layout) if best else "", choices={x: x for x in layouts}),
        Field("storage_class", "S3 storage class", "select", choices=_CLASSES, help="Lets S3 clients choose it."),
        Field("default", "Use it for new buckets", "checkbox"),
        Field("force", "Even if it would not survive the loss of a zone", "checkbox", advanced=True),
    ]
    return Form(fields, "A policy can't be changed afterwards.")


@routes.action(f"{PATH}/create", "Create policy", ADMIN, form=_create_form)
async def create(visit: Visit) -> Done:
    layouts, _ = await _choices(visit)
    name, layout = visit.text("name"), layouts[visit.choice("layout", layouts)]
    zone_safe = survives_a_zone(visit.backend.cluster.ring, layout)
    if not zone_safe and not visit.flag("force"):
        raise Refused(f"{layout} would not survive the loss of a zone. Choose another, or insist.", field="force")
    storage_class = visit.choice("storage_class", _CLASSES, "")
    with _explained():
        await visit.backend.store.policies.create(
            StoragePolicy(name, layout, zone_safe), storage_class, default=visit.flag("default")
        )
    return Done(". ".join(filter(None, (f"Created the storage policy {name}", class_warning(storage_class)))))


@routes.action(f"{PATH}/default", "Use for new buckets", ADMIN)
async def set_default(visit: Visit) -> Done:
    with _explained():
        table = await visit.backend.store.policies.set_default(visit.exact("name"))
    return Done(f"New buckets get {name_of(table.default)}")


_DELETE_FORM: Final = Form(intro="It can't be chosen any more. Buckets and objects that have it keep it.")


@routes.action(f"{PATH}/delete", "Delete", ADMIN, form=_DELETE_FORM, danger=True)
async def delete(visit: Visit) -> Done:
    with _explained():
        table = await visit.backend.store.policies.delete(visit.exact("name"))
    return Done(f"Deleted the storage policy {table.deleted[-1].name}")


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except (NoSuchPolicy, PolicyRefused) as error:
        raise Refused(sentence(str(error)), 404 if isinstance(error, NoSuchPolicy) else 409) from None

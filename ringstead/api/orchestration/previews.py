"""Plans in the form of Heat's previews. What only a plan knows is in fields that begin with `ringstead:`."""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.orchestration.paths import STACK, find_stack
from ringstead.api.orchestration.stacks import shown_stack, wanted_stack, wanted_update
from ringstead_common.loop_turns import in_turns
from scheduler.answers.stack_plans import PlannedResource, StackPlan
from scheduler.answers.stacks import StackDetails, StackSummary
from scheduler.records.applications.stacks import COMPLETE, INIT
from scheduler.requests.stack_plans import PlanStack
from scheduler.requests.stack_templates import ListResourceTypes
from scheduler.requests.stacks import ListStackResources

_NO_ID: Final = "None"
"""Heat's ID for a stack that does not exist yet."""
_CHANGES: Final = {
    "create": "added",
    "update": "updated",
    "replace": "replaced",
    "delete": "deleted",
    "retain": "deleted",
    "keep": "unchanged",
}

routes = Routes()


@routes.post("/stacks/preview", Rule.MEMBER)
async def preview_creation(call: Call) -> Json:
    """Show the stack that the body would create, with its resources. A nested stack appears as the list of its own."""
    wanted = await wanted_stack(call)
    plan = await call.ask(PlanStack(wanted.name, wanted.project, wanted.source, is_new=True, with_properties=True))
    stack = StackSummary(
        id=_NO_ID,
        name=wanted.name,
        project=wanted.project,
        action=INIT,
        status=COMPLETE,
        reason="",
        created_s=call.backend.clock(),
        description=plan.description,
        tags=wanted.tags,
        timeout_s=wanted.timeout_s,
        rolls_back=wanted.rolls_back,
    )
    lists: dict[str, list[Any]] = defaultdict(list)
    for one, shown in await _resources(call, stack, plan):
        parent = one.path.rpartition("/")[0]
        lists[parent].append(lists[one.path] if one.is_nested else shown)
    details = StackDetails(stack, {**plan.parameters, "OS::stack_id": _NO_ID})
    findings = _extension_fields(problems=plan.problems, warnings=plan.warnings)
    return {"stack": shown_stack(call, details) | {"resources": lists[""]} | findings}


@routes.put(f"{STACK}/preview", Rule.MEMBER)
@routes.patch(f"{STACK}/preview", Rule.MEMBER)
async def preview_update(call: Call) -> Json:
    """Show which resources the update in the body would add, update, replace, delete or leave unchanged."""
    stack = await find_stack(call)
    show_nested = call.query.flag("show_nested", False)
    wanted = await wanted_update(call, stack)
    options = {name: getattr(wanted, name) for name in ("patch", "clear_parameters", "converge")}
    plan = await call.ask(PlanStack(stack.id, stack.project, wanted.source, **options, with_properties=True))
    changes: Json = {name: [] for name in _CHANGES.values()}
    depth = max((one.path.count("/") for one in plan.resources), default=0) if show_nested else 0
    present = {one.path: one for one in await call.ask(ListStackResources(stack.id, stack.project, depth))}
    for one, shown in await _resources(call, stack, plan):
        if old := present.get(one.path):
            shown.update(creation_time=time_z(old.created_s), updated_time=time_z(old.updated_s or old.created_s))
        if show_nested or "/" not in one.path:
            changes[_CHANGES[one.action]].append(shown | _extension_fields(reason=one.reason, changes=one.changes))
    at_risk = {one.path: one.data_at_risk for one in plan.resources if one.data_at_risk}
    return {
        "resource_changes": changes
        | _extension_fields(problems=plan.problems, warnings=plan.warnings, data_at_risk=at_risk)
    }


def _extension_fields(**fields: object) -> Json:
    """Return the fields that are not empty, under names that begin with `ringstead:`."""
    return {f"ringstead:{name}": value for name, value in fields.items() if value}


async def _resources(call: Call, stack: StackSummary, plan: StackPlan) -> list[tuple[PlannedResource, Json]]:
    """Return each resource of a plan together with its form in Heat's previews."""
    attributes = {kind.name: dict.fromkeys(kind.attributes) for kind in await call.ask(ListResourceTypes())}
    stack_ids = {"": stack.id} | {one.path: one.physical_id for one in plan.resources if one.is_nested}
    required_by: dict[tuple[str, str], list[str]] = defaultdict(list)
    found = []
    async for one in in_turns(plan.resources):
        parent, _, name = one.path.rpartition("/")
        for other in one.requires:
            required_by[parent, other].append(name)
        more = {"attributes": attributes.get(one.type, {}), "required_by": required_by[parent, name]}
        stack_id = stack_ids.get(parent) or _NO_ID
        found.append((one, _resource(stack, stack_id, one) | more))
    return found


def _resource(root: StackSummary, stack_id: str, one: PlannedResource) -> Json:
    """Return a planned resource as Heat's previews show it, without its attributes and `required_by`."""
    *parents, name = one.path.split("/")
    identity = {"tenant": root.project, "stack_name": "-".join([root.name, *parents]), "stack_id": stack_id}
    return {
        "resource_name": name,
        "resource_type": one.type,
        "physical_resource_id": one.physical_id,
        "properties": one.properties,
        "resource_identity": identity | {"path": f"/resources/{name}"},
        "stack_identity": identity | {"path": ""},
        "stack_name": identity["stack_name"],
        **({"parent_resource": parents[-1]} if parents else {}),
        "resource_action": INIT,
        "resource_status": COMPLETE,
        "resource_status_reason": "",
        "description": "",
        "creation_time": None,
        "updated_time": None,
    }

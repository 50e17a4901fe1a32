"""Creates, updates and deletes stacks, and starts their other operations.

Problem: between reading a plan and applying it, the visitor can edit the form, and others can change the stack.

Idea: the form is sent twice. The first answer is the plan, with a digest of it and of the source. The second request plans
again, and goes ahead only if the digest is the same. The update then names the revision that was planned.

Invariant: nothing is applied but the plan that was shown, and data is destroyed only where its own box was ticked.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import astuple
from itertools import accumulate
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Block, Custom, Done, Field, Form, Notice, Refused, Tone, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.stacks.source import read_source, source_fields
from scheduler.answers.stack_plans import StackPlan
from scheduler.answers.stacks import StackSummary
from scheduler.errors import ServiceError
from scheduler.records.applications.stacks import CREATE, UPDATE
from scheduler.requests import stacks
from scheduler.requests.base import Request
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion

routes = Routes()

_TONES: Final[Mapping[str, Tone]] = {
    "create": "good",
    "update": "busy",
    "replace": "warn",
    "delete": "bad",
    "retain": "plain",
}
_SHOW_PLAN: Final = "Show plan"
_PLAN_LINES_MAX: Final = 4000
"""Rendering these takes about 50 ms. Data that is at risk is listed in full beside them."""


def _plan_block(plan: StackPlan) -> Block:
    """Return the block that shows a plan: the counts of its actions, and as many changing resources as fit."""
    counts = Counter[str](each.action for each in plan.resources)
    changing = [each for each in plan.resources if each.action != "keep"]
    if changing:
        summary = ", ".join(f"{counts[action]:,} to {action}" for action in (*_TONES, "keep") if counts[action])
    else:
        summary = "no resource changes"
    line_counts = accumulate(2 + len(each.changes) for each in changing)
    shown = [each for each, count in zip(changing, line_counts, strict=True) if count <= _PLAN_LINES_MAX]
    values = {"changing": shown, "more": len(changing) - len(shown), "tones": _TONES, "summary": summary}
    return Custom("stack_plan.html", values)


def _at_risk(plan: StackPlan) -> dict[str, str]:
    """Return a label for each resource whose data the plan would destroy, by its path."""
    return {each.path: f"{each.path}: {each.data_at_risk}" for each in plan.resources if each.data_at_risk}


def _plan_to_confirm(visit: Visit, request: PlanStack, plan: StackPlan) -> Done | None:
    """Return the answer that shows the plan and asks for approval; None if the visitor has seen and accepted this plan.

    Raises Refused if it was accepted without a tick for each loss of data.
    """
    steps = [(each.path, each.action, bool(each.data_at_risk)) for each in plan.resources]
    content = ascii((astuple(request), plan.stack_id, plan.revision, steps))
    digest = hashlib.sha256(content.encode()).hexdigest()
    seen = visit.exact("plan", "")
    at_risk = _at_risk(plan)
    if seen == digest and not plan.problems:
        missing = at_risk.keys() - set(visit.all("destroy_data"))
        if missing:
            message = f"Allow the loss of the data of {min(missing)}, or change the template."
            raise Refused(message, field="destroy_data")
        return None
    notices = []
    fields = [Field("plan", "", "hidden", value="" if plan.problems else digest)]
    if plan.problems:
        notices.append(Notice("This plan cannot be applied", "bad", plan.problems))
    elif seen:
        notices.append(Notice("Something has changed since the last plan. Review this one.", "warn"))
    if plan.warnings:
        notices.append(Notice("Before you apply this plan", "warn", plan.warnings))
    if at_risk and not plan.problems:
        fields.append(Field("destroy_data", "Destroy this data", "checkboxes", choices=at_risk))
    blocks = [*notices, _plan_block(plan), Custom("fields.html", {"fields": fields})]
    return Done("Showed the plan of a stack", show=blocks, data={"asks": True})


def _api_url(visit: Visit) -> str:
    """Return the URL of the Orchestration API, with which the stack's signal URLs begin."""
    return f"{visit.backend.url(visit.request)}/orchestration"


def _go_to_stack(verb: str, stack: StackSummary) -> Done:
    """Return the result that says what has begun, such as `Creating web`, and opens the stack's page."""
    return Done(f"{verb} {stack.name}", go=url("/stacks/show", things.key_of(stack)))


def _rollback_field(*, value: bool) -> Field:
    return Field("rolls_back", "Roll back if it fails", "checkbox", value=value, advanced=True)


async def _create_form(visit: Visit) -> Form:
    """Return the form for a new stack, which suggests a free name."""
    present = await visit.ask(stacks.ListStacks(visit.project))
    name = things.free_name("stack", (each.name for each in present))
    fields = [things.new_id_field(), things.name_field(name), *source_fields(is_new=True), _rollback_field(value=False)]
    return Form(fields, submit=_SHOW_PLAN)


@routes.action("/stacks/create", "Create stack", cloud("stack.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    """Show the plan of the form's new stack, or begin its creation once the visitor has accepted that plan."""
    name = visit.text("new_name")
    source = await read_source(visit, visit.project)
    planning = PlanStack(name, visit.project, source, is_new=True)
    plan = await visit.ask(planning)
    if question := _plan_to_confirm(visit, planning, plan):
        return question
    request = stacks.CreateStack(
        name,
        visit.project,
        source,
        rolls_back=visit.flag("rolls_back"),
        api_url=_api_url(visit),
        id=visit.text("id", ""),
    )
    return _go_to_stack("Creating", await visit.ask(request))


async def _update_form(visit: Visit) -> Form:
    stack = await visit.ask(stacks.FindStack(*things.target(visit)))
    options = [
        Field("patch", "Keep the present parameters, environment and files unless given here", "checkbox", value=True),
        Field("converge", "Undo changes that were made outside the stack", "checkbox", advanced=True),
        _rollback_field(value=stack.rolls_back),
    ]
    return Form([*source_fields(is_new=False), *options], submit=_SHOW_PLAN)


@routes.action("/stacks/update", "Update", cloud("stack.update"), form=_update_form)
async def update(visit: Visit) -> Done:
    """Show the plan of the form's update, or begin the update once the visitor has accepted that plan."""
    stack = await visit.ask(stacks.FindStack(*things.target(visit)))
    target = (stack.id, stack.project)
    patch = visit.flag("patch")
    converge = visit.flag("converge")
    present: Mapping[str, str] = {}
    if patch and visit.all("file_name"):
        documents = await visit.ask(stacks.ShowStackDocuments(*target))
        present = documents.files
    source = await read_source(visit, stack.project, present)
    planning = PlanStack(*target, source, patch, converge=converge)
    plan = await visit.ask(planning)
    if question := _plan_to_confirm(visit, planning, plan):
        return question
    request = stacks.UpdateStack(
        *target,
        source,
        patch,
        converge=converge,
        destroy_data=tuple(_at_risk(plan)),
        revision=plan.revision,
        rolls_back=visit.flag("rolls_back"),
        api_url=_api_url(visit),
    )
    return _go_to_stack("Updating", await visit.ask(request))


async def _delete_form(visit: Visit) -> Form:
    """Return the form that confirms a stack's deletion. It shows the plan, or why there is none."""
    stack = await visit.ask(stacks.FindStack(*things.target(visit)))
    try:
        block = _plan_block(await visit.ask(PlanStackDeletion(stack.id, stack.project)))
    except ServiceError as error:  # a stack in any state can be deleted
        block = Notice("The plan cannot be shown", "warn", [str(error)])
    return Form(intro="This deletes what the stack has created, with its data. It can't be undone.", blocks=[block])


async def _cancel_form(visit: Visit) -> Form:
    """Return the form that confirms a cancel. It offers a rollback for a creation or an update."""
    stack = await visit.ask(stacks.FindStack(*things.target(visit)))
    fields = []
    if stack.action in (CREATE, UPDATE):
        fields.append(Field("roll_back", "Roll back what it has done", "checkbox", value=True))
    return Form(fields, "This stops the operation in progress.", submit="Stop it")


@routes.action("/stacks/cancel", "Cancel operation", cloud("stack.cancel"), form=_cancel_form)
async def cancel(visit: Visit) -> Done:
    stack = await visit.ask(stacks.CancelStack(*things.target(visit), visit.flag("roll_back")))
    return Done(f"Cancelling the operation on {stack.name}")


@routes.action("/stacks/delete", "Delete", cloud("stack.delete"), form=_delete_form, danger=True)
async def delete(visit: Visit) -> Done:
    return _go_to_stack("Deleting", await visit.ask(stacks.DeleteStack(*things.target(visit))))


def _add_operation(
    verb: str, doing: str, request: Callable[[str, str], Request[StackSummary]], form: Form | None = None
) -> None:
    """Add the action `/stacks/VERB`, which sends `request` for a stack. `doing` begins its message; `form` confirms it."""

    @routes.action(f"/stacks/{verb}", verb.capitalize(), cloud(f"stack.{verb}"), form=form, bulk=True)
    async def start(visit: Visit) -> Done:
        stack = await visit.ask(request(*things.target(visit)))
        return Done(f"{doing} {stack.name}")


_add_operation("check", "Checking", stacks.CheckStack)
_add_operation(
    "suspend", "Suspending", stacks.SuspendStack, Form(intro="Its servers and alarms stop until you resume it.")
)
_add_operation("resume", "Resuming", stacks.ResumeStack)

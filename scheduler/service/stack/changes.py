"""The requests that start or stop a stack's operation. Each is one transaction; the engine does the work."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from ringstead_common.messages import short
from scheduler.answers.stacks import StackSummary
from scheduler.errors import RequestError
from scheduler.lifecycle.observed.missing import look_for_missing
from scheduler.records import store
from scheduler.records.applications.stacks import (
    CHECK,
    CREATE,
    DELETE,
    IN_PROGRESS,
    RESUME,
    ROLLBACK,
    SUSPEND,
    UPDATE,
    Actor,
    StackRecord,
)
from scheduler.requests.base import InProject
from scheduler.requests.stacks import (
    CONSENT_TAG,
    CancelStack,
    CheckStack,
    CreateStack,
    DeleteStack,
    ResumeStack,
    SuspendStack,
    UpdateStack,
)
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.service.stack import plans, sources
from scheduler.service.stack.finding import check_stack_name, locked_root, summary_of
from scheduler.stacks.engine.events import event_id
from scheduler.stacks.engine.operations import Operations, cancel_reason, is_winding_down
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.redaction import description_of
from scheduler.stacks.state import add_source
from scheduler.transactions import quotas
from scheduler.transactions.operations import Busy, TransactionContext, WrongStateForThis, check_name

TAG_COUNT_MAX: Final = 100
TAG_CHARS_MAX: Final = 80
TIMEOUT_DAYS_MAX: Final = 30


@handles(CreateStack)
@repeatable(StackRecord, lambda _, record: summary_of(record))
@sources.limit_concurrency
async def create_stack(request: CreateStack, context: Context) -> StackSummary:
    """Validate the template, store a new stack with its source, and leave its creation to the engine."""
    check_stack_name(request.name)
    project = check_name("project", request.project)
    settings = _settings(request, context)
    stack_id = request.id or context.tools.new_id()
    wanted = await sources.for_creation(context, request.source, Identity(stack_id, request.name, project))
    await sources.check_lookups(sources.CallersCloud(context, project), wanted)
    settings |= _new_source(context, wanted)

    def create(transaction: TransactionContext) -> StackSummary:
        connection = transaction.connection
        api_url = context.service.stacks.api_url()
        stack = StackRecord(stack_id, request.name, project, transaction.now_s, api_url=api_url)
        store.add(connection, stack)
        quotas.check(connection, project, "stacks")
        add_source(connection, context.secrets, stack_id, settings["source_id"], wanted.source)
        operations = Operations(connection, context.secrets, stack, transaction.now_s)
        operations.begin(CREATE, **settings)
        return summary_of(operations.stack)

    summary = await context.request(create)
    context.service.stacks.wake()
    return summary


@handles(UpdateStack)
@sources.limit_concurrency
async def update_stack(request: UpdateStack, context: Context) -> StackSummary:
    """Validate the new source, store it, and leave the update to the engine. It supersedes a running operation.

    It is refused if it surely destroys data without consent, or if the stack has changed since the caller's plan.
    """
    seen = await context.read(lambda connection: locked_root(connection, request.name, request.project))
    _check_updatable(seen, request.revision)
    tagged = (each.removeprefix(CONSENT_TAG) for each in request.tags or () if each.startswith(CONSENT_TAG))
    settings: dict[str, Any] = _settings(request, context)
    settings.update(consent=(*request.destroy_data, *tagged), converges=request.converge)
    wanted = await sources.for_update(
        context, seen, request.source, patch=request.patch, cleared=request.clear_parameters
    )
    await sources.check_lookups(sources.CallersCloud(context, seen.project), wanted)
    if request.revision is None:  # otherwise the caller has just made the plan
        await plans.require_consent(context, seen, wanted.scope, settings["consent"])
    settings |= _new_source(context, wanted)

    def update(transaction: TransactionContext, operations: Operations) -> None:
        stack = operations.stack
        _check_updatable(stack, request.revision)
        is_patch_stale = request.patch and stack.source_id != seen.source_id
        if stack.id != seen.id or is_patch_stale:
            raise Busy(f"stack {stack.name} was changed at the same time; send the update again")
        add_source(transaction.connection, context.secrets, stack.id, settings["source_id"], wanted.source)
        # Even if the creation has not succeeded, the rollback of an update must not delete everything.
        good_id = stack.good_source_id
        if not good_id and stack.action != ROLLBACK:
            good_id = stack.source_id
        operations.begin(UPDATE, updated_s=transaction.now_s, good_source_id=good_id, **settings)

    return await _operate(request, context, update)


@handles(DeleteStack)
async def delete_stack(request: DeleteStack, context: Context) -> StackSummary:
    """Begin a stack's deletion, in place of any running operation. The engine does the work."""
    return await _operate(request, context, lambda _, operations: operations.begin(DELETE, actor=_actor(context)))


@handles(CancelStack)
async def cancel_stack(request: CancelStack, context: Context) -> StackSummary:
    """Fail the running operation, and begin its rollback if that is asked for.

    Without a rollback the running steps may finish. A second such cancel stops them too.
    """

    def cancel(_: TransactionContext, operations: Operations) -> None:
        stack = operations.stack
        if is_winding_down(stack) and not request.roll_back:
            operations.end_requests()
            return
        if stack.status != IN_PROGRESS:
            raise WrongStateForThis(f"{_state_text(stack)}, so there is nothing to cancel")
        if request.roll_back and stack.action not in (CREATE, UPDATE):
            raise WrongStateForThis(f"{_state_text(stack)}, which can't be rolled back; cancel it without a rollback")
        # A controller of release 0.4 would not notice that its operation winds down.
        if request.roll_back or not context.tools.has_format_5():
            operations.fail(cancel_reason(stack.action), roll_back=request.roll_back, actor=_actor(context))
        else:
            operations.wind_down()

    return await _operate(request, context, cancel)


@handles(CheckStack)
async def check_stack(request: CheckStack, context: Context) -> StackSummary:
    """Begin to compare the stack's resources with the cloud, after a look for what the pools have lost."""
    await look_for_missing(context.tools, request.project)
    return await _begin_action(request, context, CHECK)


@handles(SuspendStack)
async def suspend_stack(request: SuspendStack, context: Context) -> StackSummary:
    return await _begin_action(request, context, SUSPEND)


@handles(ResumeStack)
async def resume_stack(request: ResumeStack, context: Context) -> StackSummary:
    return await _begin_action(request, context, RESUME)


async def _begin_action(request: InProject[Any], context: Context, action: str) -> StackSummary:
    """Begin a check, suspension or resumption. Raises Busy or WrongStateForThis if the stack's state forbids it."""

    def begin(_: TransactionContext, operations: Operations) -> None:
        stack = operations.stack
        require_idle(stack)
        if action == CHECK:
            _check_updatable(stack, None)
        if action == CHECK and stack.is_due and not is_winding_down(stack):
            raise Busy(f"a group of stack {stack.name} is changing its size; check the stack after that")
        if action == RESUME and stack.action not in (SUSPEND, RESUME):
            raise WrongStateForThis(f"{_state_text(stack)}, and not suspended")
        operations.begin(action, actor=_actor(context))

    return await _operate(request, context, begin)


def require_idle(stack: StackRecord) -> None:
    """Raise Busy if the stack has an operation in progress."""
    if stack.status == IN_PROGRESS:
        raise Busy(f"{_state_text(stack)}; wait until that has ended, or cancel it")


async def _operate(
    request: InProject[Any], context: Context, work: Callable[[TransactionContext, Operations], None]
) -> StackSummary:
    """Run `work` on the request's root stack in one transaction under its lock, wake the engine, and return the summary.

    A stack that a restore has marked is halted first. The summary's `event_marker` lists the events from this request on.
    """

    def operate(transaction: TransactionContext) -> StackSummary:
        stack = locked_root(transaction.connection, request.name, request.project)
        operations = Operations(transaction.connection, context.secrets, stack, transaction.now_s)
        if stack.halt_cause:
            operations.halt_after_restore(stack.halt_cause)
        work(transaction, operations)
        return replace(summary_of(operations.stack), event_marker=event_id(stack.id, stack.event_count))

    summary = await context.request(operate)
    context.service.stacks.wake()
    return summary


def _check_updatable(stack: StackRecord, revision: int | None) -> None:
    """Raise WrongStateForThis or Busy if the stack can't take an update now.

    It can't while it is suspended, while it is being deleted or resumed, or if it is no longer at `revision`.
    """
    if stack.action == SUSPEND:
        raise WrongStateForThis(f"{_state_text(stack)}; resume it first")
    if stack.action in (DELETE, RESUME):
        require_idle(stack)
    if revision not in (None, stack.version):
        raise WrongStateForThis(f"stack {stack.name} has changed since the plan was made; make a new plan")


def _settings(request: CreateStack | UpdateStack, context: Context) -> dict[str, Any]:
    """Check the request's options, and return the stack's columns that it sets. Raises RequestError."""
    if not 0 <= (request.timeout_s or 0) <= TIMEOUT_DAYS_MAX * 86400:
        raise RequestError(f"a stack's timeout is between 0 and {TIMEOUT_DAYS_MAX} days")
    if not request.api_url.isprintable():
        raise RequestError("the API's URL cannot be printed")
    columns = {
        "tags": _tags(request.tags),
        "timeout_s": request.timeout_s,
        "rolls_back": request.rolls_back,
        "author": _actor(context),
        "actor": _actor(context),
        "api_url": request.api_url.rstrip("/") or None,
    }
    return {name: each for name, each in columns.items() if each is not None}


def _tags(given: Sequence[str] | None) -> tuple[str, ...] | None:
    """Check the given tags, and return them without repeats and without those that give consent.

    Returns None, which keeps the stack's tags, for None and for tags that only give consent. Raises RequestError.
    """
    if given is None:
        return None
    tags = tuple(dict.fromkeys(each for each in given if not each.startswith(CONSENT_TAG)))
    if given and not tags:
        return None
    if len(tags) > TAG_COUNT_MAX:
        raise RequestError(f"a stack has at most {TAG_COUNT_MAX} tags")
    for tag in tags:
        if not 0 < len(tag) <= TAG_CHARS_MAX or "," in tag or not tag.isprintable():
            advice = f"use 1 to {TAG_CHARS_MAX} printable characters, and no comma"
            raise RequestError(f"Invalid tag {short(tag)!r}: {advice}")
    return tags


def _new_source(context: Context, wanted: sources.Wanted) -> dict[str, Any]:
    """Give the wanted source an id, cache its bound template for the engine, and return the stack's columns for it."""
    source_id = context.tools.new_id()
    context.service.stacks.scopes.remember(source_id, wanted.scope)
    return {"source_id": source_id, "description": description_of(wanted.scope.template.description)}


def _actor(context: Context) -> Actor:
    """Return the caller as a stack records it, so that the engine can act with that user's rights."""
    caller = context.caller
    return Actor(user=caller.user, created_us=caller.created_us, is_admin=caller.admin)


def _state_text(stack: StackRecord) -> str:
    """Return the beginning of a refusal, such as `stack web is UPDATE_IN_PROGRESS`."""
    return f"stack {stack.name} is {stack.action}_{stack.status}"

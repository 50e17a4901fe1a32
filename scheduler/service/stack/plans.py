"""The plans of stacks, and the refusal of an update that would destroy data."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from ringstead_common.loop_turns import in_turns
from scheduler.answers.stack_plans import StackPlan
from scheduler.records import store
from scheduler.records.applications.stacks import SUSPEND, StackRecord
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion
from scheduler.requests.stacks import has_consent
from scheduler.service.service import Context, handles
from scheduler.service.stack import sources
from scheduler.service.stack.finding import check_stack_name, locked_root, reading_tree
from scheduler.stacks.engine.actions import findings
from scheduler.stacks.engine.run import consent_needed
from scheduler.stacks.hot.definition import Identity
from scheduler.stacks.planning.forecast import Forecast
from scheduler.stacks.planning.planner import Bound, Planner
from scheduler.stacks.planning.preview import PROBLEMS_MAX, CloudPreview
from scheduler.stacks.resource_type import Demand, ResourceType
from scheduler.stacks.state import RecordedResource, Tree
from scheduler.transactions.operations import WrongStateForThis, check_name


@handles(PlanStack)
@sources.limit_concurrency
async def plan_stack(request: PlanStack, context: Context) -> StackPlan:
    """Return the plan of an update of the named stack, or of a creation if there is none. It changes nothing."""
    new = StackRecord("", request.name, check_name("project", request.project), 0.0)
    found = None
    if not request.is_new:
        with suppress(store.NoSuchName):
            found = await _root(context, request.name, request.project)
    # A new stack's name may be the beginning of another one's id.
    if found is None or request.name not in (found.name, found.id):
        return await _plan(request, context, Tree(new, context.secrets))
    sources.refuse_restricted(context, "the plan of an update can reveal the stack's secrets")
    async with reading_tree(context, found) as tree:
        return await _plan(request, context, tree)


async def _plan(request: PlanStack, context: Context, tree: Tree) -> StackPlan:
    """Validate the request's source, and plan it against `tree`, whose stack has no id if it is new.

    Raises TemplateError for a mistake in the source, and for a name that the cloud lacks.
    """
    stack = tree.stack
    planner = _planner(context, tree, with_properties=request.with_properties)
    if stack.action == SUSPEND:
        planner.preview.add_problem(f"stack {stack.name} is suspended; resume it first")
    if stack.id:
        wanted = await sources.for_update(
            context, stack, request.source, patch=request.patch, cleared=request.clear_parameters
        )
    else:
        check_stack_name(stack.name)
        identity = Identity(stack_name=stack.name, project_id=stack.project)
        wanted = await sources.for_creation(context, request.source, identity)
        planner.preview.demands[f"stack {stack.name}"] = Demand({"stacks": 1})
    missing = await sources.missing_names(sources.CallersCloud(context, stack.project), wanted)
    if request.converge:
        await _note_drift(tree, planner.preview)
    await planner.plan(Forecast(wanted.scope, stack.id))
    await planner.check_kept()
    problems = await planner.preview.problems()
    if missing:  # the request itself would be refused, so this is an error
        others = [text for text in problems if not any(each.problem in text for each in missing)]
        raise sources.joined_error(missing, others)
    return StackPlan(
        stack.id,
        stack.version,
        tuple(planner.resources),
        problems,
        wanted.scope.template.description,
        await planner.compute(wanted.scope.shown_parameters),
        warnings=(*wanted.warnings, *planner.warnings)[:PROBLEMS_MAX],
    )


async def _note_drift(tree: Tree, preview: CloudPreview) -> None:
    """Compare the resources with the cloud, and note their faults and changed properties in this copy of the tree."""
    async for node in in_turns(tree.nodes.values()):
        if node.is_usable and not node.state.is_released:
            seen = await node.type.observe(RecordedResource(tree, node, preview.ask), node.outcome)
            fault, differences = findings(node.state, seen)
            node.state = replace(node.state, fault=fault, drifted=sorted(differences))


@handles(PlanStackDeletion)
async def plan_stack_deletion(request: PlanStackDeletion, context: Context) -> StackPlan:
    """Return what deleting the stack would delete and retain. It changes nothing."""
    root = await _root(context, request.name, request.project)
    async with reading_tree(context, root) as tree:
        planner = _planner(context, tree)
        adopted = {each.id for each in tree.adopted()}
        await planner.remove(each for each in tree.children(tree.stack.id) if each.id not in adopted)
    return StackPlan(tree.stack.id, tree.stack.version, tuple(planner.resources), await planner.preview.problems())


async def require_consent(context: Context, stack: StackRecord, scope: Bound, consent: Sequence[str]) -> None:
    """Refuse an update before it begins, if it surely needs more consent. The engine checks again at each step."""
    async with reading_tree(context, stack) as tree:
        classes = (type(each.type) for each in tree.nodes.values())
        may_hold_data = any(each.data_at_risk is not ResourceType.data_at_risk for each in classes)
        if not may_hold_data:
            return
        planner = _planner(context, tree, checks_cloud=False)
        await planner.plan(Forecast(scope, stack.id))
    async for each in in_turns(planner.resources):
        if each.data_at_risk and each.is_certain and not has_consent(each.path, consent):
            raise WrongStateForThis(consent_needed(each.path, each.data_at_risk))


async def _root(context: Context, name: str, project: str) -> StackRecord:
    """Read the named root stack. Raises NoSuchRecord, and RequestError for a nested stack."""
    return await context.read(lambda connection: locked_root(connection, name, project))


def _planner(context: Context, tree: Tree, *, checks_cloud: bool = True, with_properties: bool = False) -> Planner:
    """Return a planner for this tree that asks the cloud with the caller's rights."""
    preview = CloudPreview(sources.CallersCloud(context, tree.stack.project), context.tools.now_s)
    compute = context.service.stacks.scopes.computing.of(tree.stack.project)
    return Planner(tree, preview, compute, checks_cloud, with_properties, context.tools.has_format_5())

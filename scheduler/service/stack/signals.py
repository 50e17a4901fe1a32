"""Signals to a stack's resources, and marks on them.

A cleared hook and a mark steer work that may have an administrator's rights, so they then need those rights too.
"""

from __future__ import annotations

from scheduler.records import store
from scheduler.records.applications.stacks import CHECK, COMPLETE, FAILED, StackResourceRecord
from scheduler.requests.stacks import MarkStackResource, SignalStackResource, SignalWithSecret
from scheduler.service.service import Context, handles
from scheduler.service.stack.changes import require_idle
from scheduler.service.stack.finding import current_nodes, locked, resource_id
from scheduler.stacks.engine import events, signals
from scheduler.stacks.engine.operations import Operations
from scheduler.stacks.redaction import plain
from scheduler.stacks.state import Tree, change_state
from scheduler.transactions.operations import TransactionContext, WrongStateForThis


@handles(SignalStackResource)
async def signal_resource(request: SignalStackResource, context: Context) -> None:
    """Deliver a user's signal to a stack's resource, or clear its hook if the body has `unset_hook`."""

    def signal(transaction: TransactionContext) -> None:
        root, stack_id = locked(transaction.connection, request.name, request.project)
        target = resource_id(transaction.connection, stack_id, request.resource_name)
        if "unset_hook" not in request.body:
            signals.deliver_to(transaction, root.project, target, request.body)
            return
        if root.actor.is_admin:
            context.require_operator("clear a hook of an administrator's operation")
        signals.clear_hooks(transaction, root.project, target, request.body["unset_hook"])

    await context.request(signal)
    context.service.stacks.wake()


@handles(SignalWithSecret)
async def signal_with_secret(request: SignalWithSecret, context: Context) -> None:
    """Deliver a signal that has come to a resource's signal URL. The URL's secret stands in for a user's rights."""

    def signal(transaction: TransactionContext) -> None:
        signals.deliver_to(transaction, None, request.resource_id, request.body, secret=request.secret)

    signals.check_plausible(context.secrets, request.resource_id, request.secret)
    await context.request(signal)
    context.service.stacks.wake()


@handles(MarkStackResource)
async def mark_resource(request: MarkStackResource, context: Context) -> None:
    """Mark a resource as unhealthy, so that the next update replaces it, or take that mark away."""
    await context.request(lambda transaction: _mark(request, context, transaction))
    context.service.stacks.wake()


def _mark(request: MarkStackResource, context: Context, transaction: TransactionContext) -> None:
    """Store a resource's health mark with an event, and raise the stack's version. Its physical id may name it too."""
    connection = transaction.connection
    is_unhealthy = request.is_unhealthy
    root, stack_id = locked(connection, request.name, request.project)
    tree = Tree.read(connection, context.secrets, root)
    nodes = current_nodes(tree, stack_id)
    known = {each.state.physical_id or each.name: each for each in nodes}
    known |= {each.name: each for each in nodes}
    node = known.get(request.resource_name)
    if node is None:
        node = tree.nodes[resource_id(connection, stack_id, request.resource_name)]
    require_idle(root)
    if root.author.is_admin:
        context.require_operator("mark a resource of a stack that an administrator has last changed")
    if node.state.phase != "created":
        raise WrongStateForThis(f"resource {node.name} is not complete, and the next update creates it anyway")
    was_unhealthy = node.state.fault or (node.record.action, node.record.status) == (CHECK, FAILED)
    if not is_unhealthy and not was_unhealthy:
        return
    status = FAILED if is_unhealthy else COMPLETE
    reason = plain(request.reason) or f"Marked by {transaction.user}"
    fault = "it was marked unhealthy" if is_unhealthy else ""
    change_state(connection, context.secrets, node.id, fault=fault, is_marked=is_unhealthy, drifted=[])
    store.change(connection, StackResourceRecord, node.id, action=CHECK, status=status, reason=reason)
    events.add(connection, root.id, [events.of_resource(tree, node, CHECK, status, reason, transaction.now_s)])
    Operations(connection, context.secrets, root, transaction.now_s).change()

"""Requests about server groups. Pools know nothing of groups, so these need no task."""

from __future__ import annotations

from scheduler.errors import RequestError
from scheduler.placement.request import Policy
from scheduler.records import store
from scheduler.records.types import GroupRecord, ServerRecord
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import InUse, TransactionContext


def create_group(
    transaction: TransactionContext, name: str, project: str, policy: str, *, id_: str = "", any_name: bool = False
) -> GroupRecord:
    """A server group. Raises RequestError, NameTaken."""
    if policy not in {known.value for known in Policy}:
        raise RequestError(f"policy {policy!r} is not one of {', '.join(known.value for known in Policy)}")
    return add_record(transaction, GroupRecord(id_, name, project, policy), any_name=any_name)


def delete_group(transaction: TransactionContext, name: str, project: str) -> GroupRecord:
    """Delete a server group, which must be empty. Raises InUse."""
    group = references.owned(transaction.connection, GroupRecord, name, project, lock=True)
    members = store.count_of(transaction.connection, ServerRecord, group_id=group.id)
    if members:
        raise InUse(f"server group {group.name} has {members} servers; delete them first")
    store.remove(transaction.connection, GroupRecord, group.id)
    return group

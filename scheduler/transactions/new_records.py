"""The steps that every new record of a project takes: its id, its name and its quota."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final, TypeVar

from scheduler.records import store
from scheduler.transactions import quotas
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import TransactionContext, check_name

R = TypeVar("R")
_QUOTA_OF: Final = {kind: name for name, kind in quotas.KINDS.items()}


def add_record(transaction: TransactionContext, record: R, *, any_name: bool = False) -> R:
    """Store a record with an `id`, a `name` and a `project`. RequestError, NameTaken, QuotaExceeded.

    An empty id is replaced by a new one. For `any_name`, see `scheduler.transactions.display_names`.
    """
    draft: Any = record
    connection, kind, record_id = transaction.connection, type(draft), draft.id or transaction.new_id()
    project = check_name("project", draft.project)
    if any_name:
        names = names_for(connection, kind, record_id, draft.name, project=project)
    else:
        names = {"name": check_name(store.NOUNS[kind], draft.name)}
    stored: R = replace(draft, id=record_id, **names)
    store.add(connection, stored)
    if kind in _QUOTA_OF:
        quotas.check(connection, project, _QUOTA_OF[kind])
    return stored

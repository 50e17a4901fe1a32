"""What a rotation of the cluster key leaves to do: secrets that are older than it, and guests that have not followed it.

Invariants: only administrators ask, and no answer has a secret. Each stack is read or changed in a transaction of its own.
"""

from __future__ import annotations

from functools import partial

import trio
from sqlalchemy import Connection

from scheduler.alarms import actions
from scheduler.alarms.evaluator import LOCK
from scheduler.answers.cluster_key import DatabaseAwaitingKeys, EarlierSecret, ExpiredSignalUrls, SecretKind
from scheduler.drivers.table import is_own_nodes
from scheduler.managed_databases import secrets as database_secrets
from scheduler.records import store
from scheduler.records.applications.alarms import AlarmRecord
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.records.applications.stacks import IN_PROGRESS, StackRecord
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.records.key_marks import accepted_mark, present_mark
from scheduler.records.network.balancers import CertificateRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import HostRecord, PoolRecord
from scheduler.requests.cluster_key import ExpireSignalUrls, ListDatabasesAwaitingKeys, ListEarlierSecrets
from scheduler.service.service import Context, handles
from scheduler.stacks.engine import signal_expiry
from scheduler.stacks.engine.operations import Operations
from scheduler.stacks.engine.secret_ages import has_earlier_secret
from scheduler.stacks.state import Node, SealedTree, Tree
from scheduler.transactions.operations import TransactionContext


@handles(ListEarlierSecrets)
async def list_earlier_secrets(request: ListEarlierSecrets, context: Context) -> tuple[EarlierSecret, ...]:
    """List the secrets that were there before the present key, also if they have been sealed again since."""
    context.require_operator("list the secrets of earlier cluster keys")
    mark = present_mark(context.secrets.keys())
    if not mark:
        return ()
    found: list[EarlierSecret] = []
    for read in (_passwords_and_certificates, _database_authorities, _webhooks):
        found += await context.read(partial(read, secrets=context.secrets))
    for stack in await _stacks(context):
        tree = await _tree(context, stack)
        with_secrets = [node for node in tree.nodes.values() if has_earlier_secret(node, mark)]
        found += _in_stack(SecretKind.STACK_SECRET, tree, with_secrets)
        found += _in_stack(SecretKind.SIGNAL_URL, tree, signal_expiry.with_earlier_url(tree))
    kinds = list(SecretKind)
    return tuple(sorted(found, key=lambda each: (kinds.index(each.kind), each.project, each.name)))


def _passwords_and_certificates(connection: Connection, secrets: PoolSecrets) -> list[EarlierSecret]:
    rows = secrets.sealed_earlier(connection)
    pools = [each for each in store.all_of(connection, PoolRecord) if each.id in rows.pool_ids]
    found = [EarlierSecret(SecretKind.POOL_PASSWORD, "", each.name) for each in pools if not is_own_nodes(each.url)]
    for owner_id in rows.bmc_owner_ids:
        owner = store.find(connection, HostRecord, owner_id) or store.find(connection, MachineRecord, owner_id)
        if owner is not None:
            found.append(EarlierSecret(SecretKind.BMC_PASSWORD, "", owner.name))
    certificates = [each for each in store.all_of(connection, CertificateRecord) if each.id in rows.certificate_ids]
    return found + [EarlierSecret(SecretKind.BALANCER_KEY, each.project, each.name) for each in certificates]


def _database_authorities(connection: Connection, secrets: PoolSecrets) -> list[EarlierSecret]:
    mark = present_mark(secrets.keys())
    return [
        EarlierSecret(SecretKind.DATABASE_CA, each.project, each.name)
        for each in store.all_of(connection, DatabaseRecord)
        if not each.tested_id and database_secrets.unseal(connection, secrets, each.id).key_mark != mark
    ]


def _webhooks(connection: Connection, secrets: PoolSecrets) -> list[EarlierSecret]:
    return [
        EarlierSecret(SecretKind.ALARM_WEBHOOK, each.project, each.name)
        for each in store.all_of(connection, AlarmRecord)
        if actions.has_earlier_webhook(secrets, each)
    ]


async def _stacks(context: Context) -> list[StackRecord]:
    stacks = await context.read(lambda connection: store.all_of(connection, StackRecord))
    return sorted(stacks, key=lambda each: (each.project, each.name))


async def _tree(context: Context, stack: StackRecord) -> Tree:
    """Read a stack's resources, and unseal them outside the transaction."""
    sealed = await context.read(lambda connection: SealedTree(connection, context.secrets, stack))
    return await trio.to_thread.run_sync(sealed.open)


def _in_stack(kind: SecretKind, tree: Tree, nodes: list[Node]) -> tuple[EarlierSecret, ...]:
    paths = sorted({tree.path(node) for node in nodes})
    return tuple(EarlierSecret(kind, tree.stack.project, f"{tree.stack.name}/{path}") for path in paths)


@handles(ExpireSignalUrls)
async def expire_signal_urls(request: ExpireSignalUrls, context: Context) -> ExpiredSignalUrls:
    """Replace the signal URLs from before the present key. Stacks that are being changed keep theirs."""
    context.require_operator("expire signal URLs")
    renewed: list[EarlierSecret] = []
    busy: list[EarlierSecret] = []
    alarm_ids: set[str] = set()
    for stack in await _stacks(context):
        if signal_expiry.with_earlier_url(await _tree(context, stack)):
            result, changed_ids = await context.request(partial(_expire_in_stack, context.secrets, stack.id))
            renewed += result.renewed
            busy += result.busy
            alarm_ids.update(changed_ids)
    return ExpiredSignalUrls(tuple(renewed), len(alarm_ids), tuple(busy))


def _expire_in_stack(
    secrets: PoolSecrets, stack_id: str, transaction: TransactionContext
) -> tuple[ExpiredSignalUrls, list[str]]:
    """Renew one stack's URLs, and its project's alarms with them. Returns the result, and the ids of those alarms."""
    connection = transaction.connection
    store.lock_name(connection, LOCK)  # before the stack, as an alarm that fires does
    stack = store.find(connection, StackRecord, stack_id, lock=True)
    if stack is None:
        return ExpiredSignalUrls(), []
    tree = Tree.read(connection, secrets, stack)
    owners = signal_expiry.with_earlier_url(tree)
    names = _in_stack(SecretKind.SIGNAL_URL, tree, owners)
    if stack.status == IN_PROGRESS or stack.is_due:
        return ExpiredSignalUrls(busy=names), []
    renewed = signal_expiry.renew_urls(connection, tree, owners)
    Operations(connection, secrets, stack, transaction.now_s).change()
    alarm_ids = []
    for alarm in store.all_of(connection, AlarmRecord, project=stack.project):
        before = actions.open_actions(secrets, alarm)
        after = signal_expiry.with_renewed(before, renewed)
        if after != before:
            sealed = actions.seal_actions(secrets, alarm.id, after, alarm)
            store.change(connection, AlarmRecord, alarm.id, sealed_actions=sealed)
            alarm_ids.append(alarm.id)
    return ExpiredSignalUrls(names), alarm_ids


@handles(ListDatabasesAwaitingKeys)
async def list_databases_awaiting_keys(
    request: ListDatabasesAwaitingKeys, context: Context
) -> tuple[DatabaseAwaitingKeys, ...]:
    """List the databases whose guests have last reported a configuration of other keys."""
    context.require_operator("list the databases that lack the cluster's keys")
    mark = accepted_mark(context.secrets.keys()) if request.mark is None else request.mark
    records = await context.read(lambda connection: store.all_of(connection, DatabaseRecord))
    awaiting = [_awaiting(each, mark) for each in records if _uses_store(each) and each.report.key_mark != mark]
    return tuple(sorted(awaiting, key=lambda each: (each.project, each.name)))


def _uses_store(record: DatabaseRecord) -> bool:
    """Tell whether an instance's guest has data to archive, or may be fetching it. Test restores don't count."""
    if record.tested_id or record.state is DatabaseState.ERROR:
        return False
    return record.has_data or bool(record.report.phase)


def _awaiting(record: DatabaseRecord, mark: str) -> DatabaseAwaitingKeys:
    if mark and record.report.held_key_mark == mark:
        return DatabaseAwaitingKeys(record.project, record.name, "it is held; restart it", is_answering=False)
    if not record.report.phase:
        reason = "its guest does not answer, and gets them when it does"
        return DatabaseAwaitingKeys(record.project, record.name, reason, is_answering=False)
    return DatabaseAwaitingKeys(record.project, record.name, "its guest has not applied them yet")

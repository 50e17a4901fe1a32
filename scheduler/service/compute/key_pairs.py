"""Key pairs: a project's SSH public keys, by name."""

from __future__ import annotations

from dataclasses import replace

from scheduler.first_boot import certificates, keys
from scheduler.lifecycle.servers.labels import Labels, changed_metadata
from scheduler.records import store
from scheduler.records.compute.first_boot import KeyPairRecord
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ListKeyPairs, SetKeyPair, ShowKeyPair
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext, check_name


@handles(CreateKeyPair)
@repeatable(KeyPairRecord)
async def create_key_pair(request: CreateKeyPair, context: Context) -> KeyPairRecord:
    check_name("key pair", request.name)
    check_name("project", request.project)
    given = request.public_key
    found = keys.keys_of_new_pair(certificates.ssh_key_of(given) if request.x509 else given)
    is_plain = given.split()[:2] == found[0].line.split()[:2]  # earlier releases look for the key there
    is_kept = request.verbatim and not request.x509 and (is_plain or context.tools.has_format_4())

    def work(transaction: TransactionContext) -> KeyPairRecord:
        pair = KeyPairRecord(
            request.id,
            request.name,
            request.project,
            given if is_kept else "\n".join(key.line for key in found),
            found[0].fingerprint,
            transaction.now_s,
            certificate=request.public_key if request.x509 else "",
            creator=context.caller.user,
            metadata=changed_metadata({}, Labels(metadata=request.metadata)),
        )
        return add_record(transaction, pair)

    return await context.request(work)


@handles(ListKeyPairs)
async def list_key_pairs(request: ListKeyPairs, context: Context) -> tuple[KeyPairRecord, ...]:
    return context.visible("keypair", await context.controller.records(KeyPairRecord, request.project))


@handles(ShowKeyPair)
async def show_key_pair(request: ShowKeyPair, context: Context) -> KeyPairRecord:
    return await context.read(lambda c: references.owned(c, KeyPairRecord, request.name, request.project))


@handles(SetKeyPair)
async def set_key_pair(request: SetKeyPair, context: Context) -> KeyPairRecord:
    def work(transaction: TransactionContext) -> KeyPairRecord:
        pair = references.owned(transaction.connection, KeyPairRecord, request.name, request.project, lock=True)
        metadata = changed_metadata(pair.metadata, request.labels)
        store.change(transaction.connection, KeyPairRecord, pair.id, metadata=metadata)
        return replace(pair, metadata=metadata)

    return await context.request(work)


@handles(DeleteKeyPair)
async def delete_key_pair(request: DeleteKeyPair, context: Context) -> KeyPairRecord:
    def work(transaction: TransactionContext) -> KeyPairRecord:
        pair = references.owned(transaction.connection, KeyPairRecord, request.name, request.project)
        store.remove(transaction.connection, KeyPairRecord, pair.id)
        return pair

    return await context.controller.request(work)

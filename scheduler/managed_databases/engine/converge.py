"""The pass that creates an instance or carries out a change: parts, repository, then the guest.

Problem: a change can be interrupted at any step, and it may be the remedy for a guest or a store that is in trouble.

Idea: each pass begins at the top and does what is missing; see docs/decisions/databases-converge.md. The guest's
configuration is one document with a digest. It is sent only if the guest reports another digest.

Invariants:
- A pass succeeds only if the guest runs with the wanted configuration.
- A failure to configure the guest is raised only after the server's changes, so a full disk can still grow.
- Once the record says that the instance has data, its guest gets no source.
- Silence alone does not fail a user's creation that may have data. Its guest may return with the restore finished.
- A certificate is stored before the guest gets it. The first users are kept until the guest has made or refused them.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases import secrets
from scheduler.managed_databases.datastores import ENGINES
from scheduler.managed_databases.engine import parts
from scheduler.managed_databases.engine.backups import note_backups, store_description
from scheduler.managed_databases.engine.copy_limits import check_deadline
from scheduler.managed_databases.engine.step import Step, Waiting, is_final
from scheduler.managed_databases.guest import call_guest
from scheduler.managed_databases.guest_protocol import Configure, JobKind, Phase, ReadStatus, Source, Store
from scheduler.managed_databases.instances import find_instance
from scheduler.managed_databases.repositories import AccessKey, bucket_of
from scheduler.networks.store_relay import store_endpoint
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.records.key_marks import accepted_mark
from scheduler.records.types import ServerRecord
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext

SILENT_S_MAX: Final = 900.0
"""A change has failed if the guest does not answer for so long."""
PATIENCE_S: Final = 60.0
"""After so long, what the guest has not managed is a fault."""
HUNG_S: Final = 10.0
"""A restart resets a guest that does not answer for so long."""
REVOKE_S_MAX: Final = 5.0
Grants = dict[tuple[tuple[str, str] | None, str], AccessKey]
"""The instance's key, by the source that this controller last let it read, and the mark of the cluster's keys."""


async def converge(step: Step, grants: Grants) -> None:
    """Do what is missing for the instance to run as its record says, and return once it does.

    Raises Waiting, ServiceError.
    """
    record = step.record
    await parts.converge_access(step)
    await note_backups(step)
    await parts.create_server(step)
    if record.source.is_copy and not step.record.has_data:
        check_deadline(record, _age_s(step))
        if not record.source.view:
            await _export(step)
    digest = ""
    failure = None
    try:
        if not record.tested_id:
            await store_description(step, step.instance.description())
        digest = await configure(step, grants)
    except ServiceError as error:  # a full disk must be able to grow while the store or the guest is in trouble
        failure = error
    await parts.change_server(step)
    if failure:
        raise failure
    await parts.start_server(step)
    if record.state is DatabaseState.RESTARTING:
        await _restart(step, digest)
    await _await_guest(step, digest)
    await _add_first_users(step)


async def configure(step: Step, grants: Grants) -> str:
    """Send the guest its configuration, if it answers and has another. Returns the wanted configuration's digest."""
    record = step.record
    holder = step.holder
    bucket = "" if record.tested_id else bucket_of(record.id)
    needs_source = record.source.view and not record.has_data
    reads = (record.source.bucket, record.source.view) if needs_source else None
    mark = accepted_mark(holder.secrets.keys())  # read first, so that it never names newer keys than the guest gets
    if (reads, mark) not in grants:
        grants.clear()
        grants[reads, mark] = await _grant(step, bucket, reads)
    key = grants[reads, mark]
    tls = await _ensure_certificate(step)
    endpoint, settings = await step.read(
        lambda connection: (store_endpoint(connection, holder.secrets, record.subnet_id), _settings(connection, step))
    )
    if endpoint is None:
        raise ServiceError(ErrorKind.CONFLICT, "its subnet has no DHCP, so its guest can't reach the object store")
    wanted = Configure(
        digest="",
        instance_id=record.id,
        volume_id=record.volume_id,
        settings=settings,
        allowed=record.allowed,
        certificate=tls.certificate,
        private_key=tls.private_key,
        store=Store(endpoint.address, endpoint.port, endpoint.certificate, key.region, key.access_key, key.secret_key),
        bucket=bucket,
        backup_every_s=record.backup_every_hours * 3600,
        source=_source(record),
    )
    digest = holder.secrets.digest(json.dumps(asdict(wanted), sort_keys=True))
    if mark:
        digest = f"{digest}-{mark}"
    if step.status is not None and step.status.digest != digest:
        if reads:
            await step.note(source=replace(record.source, is_sent=True))
        await step.call(replace(wanted, digest=digest))
    return digest


def key_mark_in(digest: str) -> str:
    """Return the mark of the cluster's keys that the configuration with this digest was made from."""
    return digest.partition("-")[2]


async def _grant(step: Step, bucket: str, reads: tuple[str, str] | None) -> AccessKey:
    """Return the instance's key to the store, for its own `bucket` and for the source's bucket and view in `reads`.

    A grant can stall until another controller has deleted the instance. Then it is taken back.
    """
    record = step.record
    repositories = step.holder.repositories
    await step.holder.check_lease()
    try:
        return await repositories.grant(record.project, record.id, bucket, reads)
    finally:
        with trio.move_on_after(REVOKE_S_MAX, shield=True):
            if not await step.read(lambda connection: store.count_of(connection, ServerRecord, id=record.server_id)):
                await repositories.revoke(record.project, record.id)


def _source(record: DatabaseRecord) -> Source | None:
    """Say where the guest gets its first data: an import, a restore, or nowhere. None once the instance has data."""
    source = record.source
    if record.has_data:
        return None
    if source.is_copy:
        return Source("import", source.bucket, source.view, name=record.id)
    if source.repository_id:
        return Source("restore", source.bucket, source.view, source.moment_s)
    return Source("empty")


def _settings(connection: Connection, step: Step) -> dict[str, str]:
    """Return the database's settings: those tuned to its flavor and disk, overridden by the user's.

    They are for the wanted flavor, so that the guest boots with them after a resize.
    """
    record = step.record
    server = step.instance.server
    assert server is not None
    memory_mib = server.memory_mib
    vcpus = server.vcpus
    if record.wants_other_flavor(server):
        with suppress(store.NoSuchRecord):  # the resize reports that
            flavor = references.find_flavor(connection, record.flavor, record.project)
            memory_mib = flavor.memory_mib
            vcpus = flavor.vcpus
    size_bytes = step.instance.volume.size_bytes if step.instance.volume else record.size_bytes
    return ENGINES[record.engine].tuned(memory_mib, vcpus, size_bytes) | step.instance.settings


async def _ensure_certificate(step: Step) -> secrets.InstanceSecrets:
    """Return the instance's secrets, with a TLS certificate for its present names. A new certificate is stored first."""
    instance = step.instance
    instance_id = step.record.id
    cipher = step.holder.secrets
    names = [instance.host_name, instance.address]
    if instance.floating:
        names.append(instance.floating.name)
    before = await step.read(lambda connection: secrets.unseal(connection, cipher, instance_id))
    after = secrets.with_certificate(before, instance_id, *names)
    if after is not before:
        await step.holder.commit(lambda transaction: secrets.seal(transaction.connection, cipher, instance_id, after))
    return after


async def _export(step: Step) -> None:
    """Have a copy's source instance export its data to its repository, and record where. Raises Waiting until then."""
    source = step.record.source
    stage = f"exporting the data of {source.name}"
    old = await step.read(lambda connection: find_instance(connection, source.repository_id))
    if old is None or old.repository is None or old.record.state is DatabaseState.DELETING:
        raise ServiceError(ErrorKind.CONFLICT, f"{source.name} was deleted before its data was exported")
    if old.server is None:
        raise ServiceError(ErrorKind.CONFLICT, f"the server of {source.name} has no record; see `ringstead reconcile`")
    try:
        status = await call_guest(step.holder.tools.pools, old.server, ReadStatus())
        await Step(step.holder, old, status).run_job(step.record.id, JobKind.EXPORT, stage)
    except Waiting:
        step.export.unreachable_since_s = None
        if not any(job.id == step.record.id for job in status.jobs):
            step.export.note_start(source.name)
        raise Waiting(stage, pause_s=5.0) from None
    except ServiceError as error:
        if is_final(error):
            raise
        raise _unreachable_error(step, old.record, error) from error
    view = await step.holder.repositories.view(old.repository, None)
    await step.note(source=replace(source, view=view))


def _unreachable_error(step: Step, old: DatabaseRecord, error: ServiceError) -> ServiceError:
    """Return the error of a copy whose source takes no call. It is final once that has lasted too long."""
    away_s = step.export.unreachable_s(trio.current_time())
    if not old.report.phase:  # this outlasts the controller, but it stands still while the source is held
        away_s = max(away_s, old.report.at_s - old.report.since_s)
    kind = ErrorKind.CONFLICT if away_s > SILENT_S_MAX else error.kind
    return ServiceError(kind, f"{old.name} exports nothing: {error}")


def _age_s(step: Step) -> float:
    """Return the time since the instance was asked for. A wrong clock neither hastens nor prevents an end."""
    tools = step.holder.tools
    by_clock_s = tools.now_s() - step.record.created_s if tools.is_time_agreed() else 0.0
    return max(by_clock_s, step.waited_s)


async def _restart(step: Step, digest: str) -> None:
    """Restart PostgreSQL once the guest has the configuration with this digest, or reset the server of a hung guest.

    Either happens once in an operation. Raises Waiting until it is done.
    """
    server = step.instance.server
    assert server is not None
    has_begun_reset = step.own_task(await step.tasks(server.id), "power") is not None
    is_hung = step.status is None and step.silent_s > HUNG_S
    if has_begun_reset or is_hung:
        await parts.reset_server(step)
    elif step.status is None or step.status.digest != digest:
        raise Waiting("restarting")
    else:
        await step.run_job(step.record.operation_id, JobKind.RESTART, "restarting")


async def _await_guest(step: Step, digest: str) -> None:
    """Return once the guest runs with the configuration of this digest, and has finished a resize.

    Raises Waiting until then, and ServiceError if the guest has failed or stays silent.
    """
    record = step.record
    status = step.status
    if status is None:
        is_overdue = step.silent_s > SILENT_S_MAX
        fault = f"its guest has not answered for {SILENT_S_MAX / 60:.0f} minutes" if is_overdue else ""
        # A failed creation is never looked at again, but this guest may return with its restore finished.
        is_undecided = record.may_have_data and not (record.has_data or record.tested_id)
        if is_overdue and not is_undecided:
            raise ServiceError(ErrorKind.CONFLICT, fault)
        raise Waiting("waiting for its guest", fault=fault)
    overdue = ""
    if step.waited_s > PATIENCE_S:
        overdue = status.error or "its guest makes no progress"
    if status.digest != digest:
        has_waited_for_source = record.source.repository_id and record.state is DatabaseState.BUILDING
        raise Waiting("configuring its guest", fault=status.error if has_waited_for_source else overdue)
    if status.phase is Phase.FAILED and record.has_data and step.waited_s < PATIENCE_S:
        raise Waiting("starting")  # the guest tries again, and this change may be the remedy
    if status.phase is Phase.FAILED:
        raise ServiceError(ErrorKind.CONFLICT, status.error or "its guest has failed")
    if status.phase is Phase.UNCONFIGURED:
        raise ServiceError(ErrorKind.CONFLICT, "its volume has no data; restore the instance from its backups")
    if status.phase is Phase.STOPPED:  # the controller's database has gone back since
        raise ServiceError(ErrorKind.CONFLICT, "it was shut down for a deletion; restart it, or delete it")
    if status.phase is not Phase.RUNNING:
        raise Waiting(status.activity or str(status.phase), fault=overdue if status.error else "")
    if record.state is DatabaseState.RESIZING:
        if status.disk_bytes < record.size_bytes:
            raise Waiting("growing its file system", fault=overdue)
        if status.needs_restart and step.own_task(await step.tasks(record.server_id), "resize"):
            await step.run_job(record.operation_id, JobKind.RESTART, "restarting with the new flavor's settings")


async def _add_first_users(step: Step) -> None:
    """Have the guest create the users that were asked for with the instance, and then drop that call from the secrets.

    A call that the guest refuses for good is dropped too, and its error is raised.
    """
    instance_id = step.record.id
    cipher = step.holder.secrets
    kept = await step.read(lambda connection: secrets.unseal(connection, cipher, instance_id))
    if kept.first is None:
        return

    def forget(transaction: TransactionContext) -> None:
        secrets.seal(transaction.connection, cipher, instance_id, replace(kept, first=None))

    try:
        await step.call(kept.first)
    except ServiceError as error:
        if is_final(error):
            await step.holder.commit(forget)
        raise
    await step.holder.commit(forget)

"""Moving servers: in a pool by memory alone, with their disks in a pool or to another one.

Three kinds. `VM.pool_migrate` for a running VM whose disks both hosts reach. `VM.migrate_send` for disks that have to
come along; the receiving host gives leave (`host.migrate_receive`), also within one pool. A halted VM without disks
to move goes nowhere: it has no host.

Before a move with disks `VM.assert_can_migrate` is asked, so that what can be known to fail fails before a byte is
copied. A move runs as a task; cancelling the caller cancels it and waits until the pool has cleaned up. When its
outcome is unknown, the VM is asked where it is.

The ticket holds a session of the receiving pool. When that pool does not take it, the sending one passes the error on
as it came, and it looks as if the caller's own session were lost. A new login is tried first; when that does not help,
the move has failed, at this destination, and another host may do.

What the receiving pool calls its SRs and networks (references) is of no meaning in the sending one, and the caller
knows uuids only. So the ticket carries the receiver's references beside the pool's own words, under keys that are
taken off before it is sent.

What the pool is told about disks, interfaces and snapshots is in `move_map`. Changed block tracking, which backup tools
switch on, is switched off for the disks that leave their SR, since they would not move with it; the caller is told, and
when the move fails it is on again.

A disk that moved has another UUID, and may have lost its tags, depending on the pool's version: it is known by its
place in the VM, and signed again (`ownership`). What a move to another pool needs beyond that is in `arrivals`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager

from scheduler.drivers.hypervisor import (
    Gone,
    HypervisorError,
    Migration,
    MigrationFailed,
    MigrationTicket,
    NextHost,
    Progress,
    Refused,
    WrongState,
)
from scheduler.xen.api.errors import CallFailed, Cancelled, NoAnswer, SessionLost
from scheduler.xen.api.session import Value
from scheduler.xen.api.tasks import nothing
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import attached_hosts, refs, text, uuid_of, vbds_of
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.arrivals import Arrivals
from scheduler.xen.verbs.guest_tools import once_tools_run
from scheduler.xen.verbs.move_map import OURS, disk_map, network_map, there, tracked
from scheduler.xen.verbs.undo import undoing

STOP_FIRST = "stop the server, then move it"
TRACKING_ENDED = (
    "changed block tracking was switched off for {}: a disk does not move with it. The next backup of it is a full one"
)


class Migrations:
    """Moves of servers out of, within, and into one pool."""

    def __init__(self, context: Context, arrivals: Arrivals) -> None:
        self._context = context
        self._arrivals = arrivals

    async def prepare_receive(self, host: str, network: str = "") -> MigrationTicket:
        context = self._context
        cache = await context.now()
        host_ref, record = context.by_uuid(cache, "host", host)
        over = context.network(cache, network) if network else self._management(cache, record)
        try:
            token = await context.call("host.migrate_receive", host_ref, over, {})
        except SessionLost as error:
            raise _session_refused(context.name, host, error) from None
        if not isinstance(token, dict):
            raise NoAnswer(f"pool {context.name}: answered host.migrate_receive with no map")
        names = {f"{OURS}SR {text(sr, 'uuid')}": ref for ref, sr in cache.table("SR").items()}
        names |= {f"{OURS}network {text(net, 'uuid')}": ref for ref, net in cache.table("network").items()}
        pool = next(iter(cache.table("pool").values()), {})
        own = {str(key): str(value) for key, value in token.items()}
        return MigrationTicket(pool=text(pool, "uuid"), host=host, token={**own, **names})

    def _management(self, cache: PoolCache, host: Record) -> str:
        for ref in refs(host, "PIFs"):
            pif = cache.record("PIF", ref)
            if pif is not None and pif.get("management") is True:
                return text(pif, "network")
        raise NextHost(f"pool {self._context.name}: host {text(host, 'name_label')} has no management network")

    async def migrate(self, server_id: str, migration: Migration, progress: Progress = nothing) -> tuple[str, ...]:
        context = self._context
        cache = await context.now()
        ref, vm = context.vm(cache, server_id)
        pool = next(iter(cache.table("pool").values()), {})
        ticket = migration.ticket
        inside = ticket is None or ticket.pool == text(pool, "uuid")
        if inside and self._is_there(cache, ref, migration):
            return ()
        if not inside:
            context.assert_no_rivals(cache, server_id)
        try:
            if inside and not migration.disks:
                await self._move(cache, ref, vm, migration.host, progress)
                return ()
            return await self._send(cache, ref, vm, migration, inside, progress)
        except (Cancelled, CallFailed) as error:
            raise MigrationFailed(str(error), error.code) from None
        except SessionLost as error:
            raise _session_refused(context.name, migration.host, error) from None

    def _is_there(self, cache: PoolCache, vm: str, migration: Migration) -> bool:
        """Whether a VM is where a move within the pool would bring it."""
        record = cache.record("VM", vm) or {}
        runs = text(record, "power_state") in ("Running", "Paused")
        if runs and uuid_of(cache, "host", text(record, "resident_on")) != migration.host:
            return False
        for disk_id, sr in migration.disks.items():
            vdi = self._context.find_disk(cache, disk_id)
            if vdi is None or uuid_of(cache, "SR", text(vdi[1], "SR")) != sr:
                return False
        return runs or bool(migration.disks)

    async def _move(self, cache: PoolCache, ref: str, vm: Record, host: str, progress: Progress) -> None:
        """Move a VM within the pool, and leave its disks where they are."""
        context = self._context
        host_ref, _ = context.by_uuid(cache, "host", host)
        for _, vbd in vbds_of(cache, vm):
            sr = cache.record("SR", text(cache.record("VDI", text(vbd, "VDI")), "SR"))
            if sr is not None and host_ref not in attached_hosts(cache, sr):
                raise NextHost(f"pool {context.name}: host {host} does not reach SR {text(sr, 'name_label')}")
        state = text(vm, "power_state")
        if state in ("Halted", "Suspended"):
            await context.call("VM.set_affinity", ref, host_ref)
            return
        if state != "Running":
            raise WrongState(f"pool {context.name}: the server is {state.lower()}; only running ones move")

        def move() -> Awaitable[None]:
            return context.settle(
                "VM",
                ref,
                lambda: context.task("VM.pool_migrate", ref, host_ref, {"live": "true"}, progress=progress),
                lambda record: text(record, "resident_on") == host_ref,
            )

        await once_tools_run(move, context.name, STOP_FIRST)

    async def _send(
        self, cache: PoolCache, ref: str, vm: Record, migration: Migration, inside: bool, progress: Progress
    ) -> tuple[str, ...]:
        """Move a VM with its disks. Return what people should know."""
        context, ticket = self._context, migration.ticket
        if ticket is None:
            raise Refused(f"pool {context.name}: a move with disks needs a ticket from the receiving host")
        wanted = {context.disk(cache, disk_id)[0]: there(ticket, "SR", sr) for disk_id, sr in migration.disks.items()}
        host_ref = context.by_uuid(cache, "host", migration.host)[0] if inside else ""
        vdi_map = disk_map(cache, vm, wanted, host_ref)
        self._assert_ours(cache, vdi_map, inside)
        vif_map = {} if inside else network_map(cache, vm, migration, ticket, context.name)
        token = {key: value for key, value in ticket.token.items() if not key.startswith(OURS)}
        live = text(vm, "power_state") == "Running"
        arguments: tuple[Value, ...] = (ref, token, live, vdi_map, vif_map, {"force": "false"}, {})
        leaving = {vdi for vdi, sr in vdi_map.items() if not inside or sr != text(cache.record("VDI", vdi), "SR")}
        tracking = tracked(cache, vm, leaving, context.name)
        async with self._without_tracking(tracking):
            await once_tools_run(lambda: context.call("VM.assert_can_migrate", *arguments), context.name, STOP_FIRST)
            if not inside:
                await self._arrivals.write_migration_state(cache, ref, vm)
            try:
                await once_tools_run(
                    lambda: context.task("VM.migrate_send", *arguments, progress=progress), context.name, STOP_FIRST
                )
            except NoAnswer:
                if not await self._arrived(ref, migration, inside):
                    raise
            except HypervisorError:
                if not inside:
                    await self._arrivals.remove_migration_state(ref)
                raise
        if inside:
            await context.sign_moved(await context.now())
        return (TRACKING_ENDED.format(", ".join(_names(cache, tracking))),) if tracking else ()

    def _assert_ours(self, cache: PoolCache, vdi_map: dict[str, str], inside: bool) -> None:
        """A disk that an operator has put into the server stays where it is. Raises WrongState."""
        for ref, sr in vdi_map.items():
            vdi = cache.record("VDI", ref) or {}
            if not tags.disk_of(vdi, self._context.cluster) and not (inside and sr == text(vdi, "SR")):
                raise WrongState(
                    f"pool {self._context.name}: the server has a disk that is not Ringstead's and would move with "
                    f"it, {text(vdi, 'name_label')!r} ({text(vdi, 'uuid')}); detach it first"
                )

    @asynccontextmanager
    async def _without_tracking(self, disks: list[str]) -> AsyncIterator[None]:
        """A block in which the disks have no changed block tracking; left by an error, they have it again."""
        context = self._context
        async with undoing() as undo:
            for vdi in disks:
                undo.push("changed block tracking", lambda vdi=vdi: context.task("VDI.enable_cbt", vdi))  # type: ignore[misc]
                await context.task("VDI.disable_cbt", vdi)
            yield
            undo.forget()

    async def _arrived(self, ref: str, migration: Migration, inside: bool) -> bool:
        """Wait until nothing moves the VM any more, and return whether it has arrived.

        Raises MigrationFailed if it is where it was.
        """
        try:
            await self._context.quiet("VM", ref)
        except Gone:
            return not inside
        cache = await self._context.now()
        if inside and self._is_there(cache, ref, migration):
            return True
        raise MigrationFailed(f"pool {self._context.name}: the move was interrupted; the server is where it was")


def _names(cache: PoolCache, disks: list[str]) -> list[str]:
    return sorted(f"{text(cache.record('VDI', ref), 'name_label')!r}" for ref in disks)


def _session_refused(pool: str, host: str, error: SessionLost) -> MigrationFailed:
    return MigrationFailed(
        f"pool {pool}: host {host} cannot receive the server: the receiving pool refuses the session of the move"
        f" ({error.code})",
        error.code,
    )

"""Places the VMs that read files from backups, limits their number, and keeps their claims.

Problem: a reader needs a host's memory. But it ends by itself, with its agent or its host, and nobody is told.

Idea: its claim is all that the controller stores. The claim's owner names the backup, so any controller finds the host.
The host ends the reader, and a periodic job releases the claims that have none.

Invariant: the claim is taken before the reader starts, and released after it has ended, or its host has fallen silent.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import trio
from sqlalchemy import Connection, select

from scheduler.backup_files import bundle
from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import (
    CLAIM_PREFIX,
    MEMORY_MIB,
    FileReaderVerbs,
    ReaderSpec,
    RunningReader,
    file_reader_verbs,
)
from scheduler.claims.tables import CLAIMS
from scheduler.drivers.hypervisor import HypervisorError, NextHost, TryAgain, Unreachable
from scheduler.errors import NoValidHost
from scheduler.placement.request import Flavor, ServerRequest
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.records import store
from scheduler.records.types import ImageRecord, ImageState
from scheduler.records.volume.backups import BackupRecord
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import WrongStateForThis

PROJECT_READERS_MAX: Final = 2
HOST_READERS_MAX: Final = 4
HOSTS_TRIED_MAX: Final = 3
IN_USE_S: Final = 2.0
"""A reader that was asked so recently does not make room for another."""
DOWNLOADING_S: Final = 30.0
"""The same between two parts of a download. A slow client needs that long for one."""
SWEEP_S: Final = 30.0
LIST_S_MAX: Final = 5.0
STOP_S_MAX: Final = 5.0
"""All projects' questions wait meanwhile."""
FIRST_LOOK_S_MAX: Final = 30.0
NO_IMAGE: Final = (
    "reading a backup's files needs an image; an administrator builds it with `ringstead backup files-image`"
)
NO_HOST: Final = (
    "reading a backup's files needs a libvirt host with QEMU, and none is up; "
    "restore a disk with `backup restore --new-volume`, and attach it to a server"
)


@dataclass(frozen=True)
class _Claimed:
    """A reader's claim. `project` is that of the backup, and empty if that is deleted."""

    backup_id: str
    project: str
    host_id: str


def newest_image(connection: Connection) -> ImageRecord | None:
    """Return the image that readers boot. Only the cloud's own images count, never a project's."""
    ready = store.all_of(connection, ImageRecord, project="", state=ImageState.READY)
    usable = [each for each in ready if each.properties.get(bundle.PROPERTY) == bundle.FORMAT]
    return max(usable, key=lambda each: (each.created_s, each.id), default=None)


def _read_claims(connection: Connection) -> list[_Claimed]:
    """Return the claims of all readers. Their owners are a range of the table's key."""
    owner = CLAIMS.c.owner
    in_range = (owner >= CLAIM_PREFIX, owner < f"{CLAIM_PREFIX}z", owner.startswith(CLAIM_PREFIX))
    found = []
    for name, host_id in connection.execute(select(owner, CLAIMS.c.host_id).where(*in_range)).all():
        backup_id = name.removeprefix(CLAIM_PREFIX)
        backup = store.find(connection, BackupRecord, backup_id)
        found.append(_Claimed(backup_id, backup.project if backup else "", host_id))
    return found


class FileReaders:
    """The readers of all pools."""

    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self._claiming = trio.Lock()
        self._asking: Counter[str] = Counter()
        """By backup: the questions under way. Their readers may be about to start."""

    async def ask(self, backup: BackupRecord, question: Question) -> Reply:
        """Ask the backup's reader, and start one if it has none. Raises SchedulerError and HypervisorError."""
        await self._look_at_new_pools()
        if not self._hosts():
            raise WrongStateForThis(NO_HOST)
        image = await self._tools.database.look_up(newest_image)
        if image is None:
            raise WrongStateForThis(NO_IMAGE)
        spec = ReaderSpec(backup.source_id, backup.id, len(backup.disks), image.checksum)
        failed: list[str] = []
        with self._in_use(backup.id):
            while True:
                host_id, verbs = await self._place(backup, failed)
                try:
                    return await verbs.ask(host_id, spec, self._tools.images.source(image), question)
                except NextHost:
                    await self._leave_host(backup.id, host_id)
                    failed.append(host_id)
                    if len(failed) == HOSTS_TRIED_MAX or self._hosts().keys() <= set(failed):
                        raise

    async def _look_at_new_pools(self) -> None:
        """Wait for the first look at each pool with readers. A controller that has just started knows no hosts."""
        pools = self._tools.pools
        for pool_id, link in list(pools.links.items()):
            if link.inventory is None and file_reader_verbs(link.hypervisor) is not None:
                with trio.move_on_after(FIRST_LOOK_S_MAX), suppress(HypervisorError):
                    await pools.poll(pool_id)

    @contextmanager
    def _in_use(self, backup_id: str) -> Iterator[None]:
        self._asking[backup_id] += 1
        try:
            yield
        finally:
            self._asking -= Counter([backup_id])

    def _hosts(self) -> dict[str, FileReaderVerbs]:
        """Return the hosts that can run a reader now, each with its pool's verbs."""
        offered = (file_reader_verbs(link.hypervisor) for link in self._tools.pools.links.values())
        return {host_id: verbs for verbs in offered if verbs is not None for host_id in verbs.hosts()}

    async def _place(self, backup: BackupRecord, failed: Collection[str]) -> tuple[str, FileReaderVerbs]:
        """Return the host that is claimed for the backup's reader. If none is, or it is down, claim one not in `failed`."""
        tools = self._tools
        async with self._claiming:
            hosts = self._hosts()
            claims = await tools.database.look_up(_read_claims)
            for own in (each for each in claims if each.backup_id == backup.id):
                if own.host_id in hosts:
                    return own.host_id, hosts[own.host_id]
                await self._release(backup.id)
            if not tools.has_format_5():
                raise WrongStateForThis("a backup's files can be read after `ringstead upgrade finish` on every node")
            others = [each for each in claims if each.backup_id != backup.id]
            others = await self._make_room(backup.project, others, hosts.keys() - set(failed))
            host_id = await self._book(backup, _with_room(hosts.keys() - set(failed), others))
            return host_id, hosts[host_id]

    async def _make_room(self, project: str, claims: list[_Claimed], hosts: Collection[str]) -> list[_Claimed]:
        """End an idle reader if a limit is reached, and return the claims that remain. Raises TryAgain."""
        rivals = [each for each in claims if each.project == project]
        if len(rivals) >= PROJECT_READERS_MAX:
            refusal = (
                f"project {project} is reading the files of {len(rivals)} other backups; try again when one is done"
            )
        elif hosts and not _with_room(hosts, claims):
            rivals = [each for each in claims if each.host_id in hosts]
            refusal = "all hosts are busy reading the files of other backups; try again later"
        else:
            return claims
        running = await self._running(rivals)
        unasked = [each for each in rivals if not self._asking[each.backup_id]]
        unused = [each for each in unasked if each not in running or _is_idle(running[each])]
        if not unused:
            raise TryAgain(refusal)
        idlest = max(unused, key=lambda each: running[each].idle_s if each in running else math.inf)
        if idlest in running:
            await self._stop(idlest)
        await self._release(idlest.backup_id)
        return await self._make_room(project, [each for each in claims if each != idlest], hosts)

    async def _stop(self, claim: _Claimed) -> None:
        """End a claim's reader, unless its host is down. Raises TryAgain if it may still run."""
        with trio.move_on_after(STOP_S_MAX), suppress(Unreachable):
            if (verbs := self._hosts().get(claim.host_id)) is not None:
                await verbs.stop(claim.host_id, claim.backup_id)
            return
        raise TryAgain("the file reader of another backup has not ended yet; try again later")

    async def _book(self, backup: BackupRecord, hosts: frozenset[str]) -> str:
        """Claim a reader's memory on one of these hosts, outside any quota, and return that host."""
        if not hosts:
            raise WrongStateForThis(NO_HOST)
        tools, owner = self._tools, CLAIM_PREFIX + backup.id
        request = ServerRequest(owner, "", Flavor("file reader", memory_claim_mib(MEMORY_MIB, 1), 1), host_ids=hosts)
        try:
            await tools.database.block(lambda: tools.chooser.book(request, f"{owner}.{tools.new_id()}"))
        except NoValidHost as error:
            raise NextHost(
                f"reading a backup's files needs {MEMORY_MIB} MiB and a vCPU on a libvirt host, and none has room"
            ) from error
        for claim in await tools.database.block(lambda: tools.claims.of(owner)):
            if claim.host is not None:
                return claim.host.host_id
        raise TryAgain("the file reader's claim was released by another controller; try again")

    async def _leave_host(self, backup_id: str, host_id: str) -> None:
        """Release the backup's claim, unless another request has moved it from that host already."""
        async with self._claiming:
            claims = await self._tools.database.look_up(_read_claims)
            if any((each.backup_id, each.host_id) == (backup_id, host_id) for each in claims):
                await self._release(backup_id)

    async def _release(self, backup_id: str) -> None:
        await self._tools.database.block(lambda: self._tools.claims.release([CLAIM_PREFIX + backup_id]))

    async def _running(self, claims: Collection[_Claimed]) -> dict[_Claimed, RunningReader]:
        """Return each claim's reader. A claim without a reader that answers is left out."""
        hosts = self._hosts()
        found: dict[tuple[str, str], RunningReader] = {}

        async def ask(host_id: str) -> None:
            with trio.move_on_after(LIST_S_MAX), suppress(HypervisorError):
                for reader in await hosts[host_id].running(host_id):
                    found[reader.backup_id, host_id] = reader

        async with trio.open_nursery() as nursery:
            for host_id in sorted({each.host_id for each in claims} & hosts.keys()):
                nursery.start_soon(ask, host_id)
        return {each: found[key] for each in claims if (key := (each.backup_id, each.host_id)) in found}

    async def sweep(self) -> None:
        """Release the claims whose readers have ended. A host that is cut off ends its readers by itself."""
        async with self._claiming:
            claims = await self._tools.database.look_up(_read_claims)
            unused = [each for each in claims if not self._asking[each.backup_id]]
            running = await self._running(unused)
            for claim in unused:
                if claim not in running:
                    await self._release(claim.backup_id)

    async def run(self) -> None:
        """Sweep until cancelled."""
        await self._tools.jobs.repeat("file-readers", self.sweep, SWEEP_S, pause_first=True)


def _is_idle(reader: RunningReader) -> bool:
    return reader.idle_s >= (DOWNLOADING_S if reader.is_downloading else IN_USE_S)


def _with_room(hosts: Collection[str], claims: Collection[_Claimed]) -> frozenset[str]:
    """Return those of the hosts that may run another reader."""
    counts = Counter(each.host_id for each in claims)
    return frozenset(host_id for host_id in hosts if counts[host_id] < HOST_READERS_MAX)

"""The VMs that read files from backups, through the agents of their hosts."""

from __future__ import annotations

from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import ReaderSpec, RunningReader
from scheduler.drivers.hypervisor import Gone, HypervisorError, ImageSource, NextHost, NextSr, Unreachable
from scheduler.libvirt.calls.backup_worker import NO_WORKER
from scheduler.libvirt.calls.file_readers import NO_IMAGE, AskReader, ListReaders, StopReader, StoreReaderImage
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.wire import is_unknown_call


class FileReaders:
    """The `FileReaderVerbs` of the pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    def hosts(self) -> frozenset[str]:
        facts = [link.report.host for link in self._hosts.links.values() if link.report is not None]
        return frozenset(
            each.uuid for each in facts if each.hypervisor != "xen" and self._hosts.view.is_live(each.uuid)
        )

    async def ask(self, host_id: str, spec: ReaderSpec, image: ImageSource, question: Question) -> Reply:
        call = AskReader(spec, question)
        try:
            return await self._ask(host_id, call, image)
        except HypervisorError as error:
            if isinstance(error, Unreachable | NextSr) or error.code == NO_WORKER or is_unknown_call(error, call):
                raise NextHost(str(error)) from error
            raise

    async def _ask(self, host_id: str, call: AskReader, image: ImageSource) -> Reply:
        try:
            return await self._hosts.call(host_id, call)
        except Gone as error:
            if error.code != NO_IMAGE:
                raise
        async with image.open() as pieces:
            await self._hosts.call(host_id, StoreReaderImage(call.spec.image_md5), upload=pieces)
        return await self._hosts.call(host_id, call)

    async def running(self, host_id: str) -> tuple[RunningReader, ...]:
        return await self._hosts.call(host_id, ListReaders())

    async def stop(self, host_id: str, backup_id: str) -> None:
        await self._hosts.call(host_id, StopReader(backup_id))

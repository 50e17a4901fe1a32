"""The host's file readers, and the questions that wait for them.

Problem: booting, replaying a journal or waiting for the store can take longer than any caller waits.

Idea: a reader is a task of the agent, which works through its questions. A caller waits a few seconds for its reply, and
is otherwise told to ask again. The same question then joins the work that is under way.

Invariant: a reader ends after IDLE_S without a question, and after any failure. The next question starts a new one.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary

import structlog
import trio

from scheduler.backup_files.dialogue import BadReply, Dialogue
from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.verbs import IDLE_S, WAIT_S, RunningReader
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextHost, Refused, TryAgain
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.file_readers import images, vm
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.file_readers import NO_IMAGE, AskReader, ListReaders, StopReader, StoreReaderImage

QUESTIONS_MAX: Final = 8
"""How many questions a reader keeps, with the replies that nobody has collected."""
REPLY_S_MAX: Final = 900.0
TIDY_S: Final = 60.0

Boot: TypeAlias = Callable[[Callable[[int], None]], AbstractAsyncContextManager[Dialogue]]
"""Runs a reader's VM like `vm.running`."""

log = structlog.get_logger("scheduler.agent")


@dataclass
class _Work:
    """One question. It is done without a reply if the reader has ended."""

    done: trio.Event = field(default_factory=trio.Event)
    reply: Reply | None = None


class Reader:
    """One run of a reader's VM. `name` is its domain's."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.ended = trio.Event()
        self.is_ending = False
        self.is_downloading = False
        self._error: HypervisorError = TryAgain("the file reader was stopped; try again")
        self._scope = trio.CancelScope()
        self._work: dict[Question, _Work] = {}
        self._queue, self._queued = trio.open_memory_channel[tuple[Question, _Work]](math.inf)
        self._fetched_bytes = 0
        self._used_s = trio.current_time()

    @property
    def idle_s(self) -> float:
        is_working = any(not work.done.is_set() for work in self._work.values())
        return 0.0 if is_working else trio.current_time() - self._used_s

    def owes(self, question: Question) -> bool:
        """Tell whether it has this question, and nobody has collected the outcome."""
        return question in self._work

    async def ask(self, question: Question) -> Reply:
        """Return the reply, or after WAIT_S one that `is_pending`. Raises HypervisorError."""
        work = self._work.get(question) or self._add(question)
        with trio.move_on_after(WAIT_S):
            await work.done.wait()
        if not work.done.is_set():
            return Reply(is_pending=True, fetched_bytes=self._fetched_bytes)
        if self._work.get(question) is work:
            del self._work[question]
        if work.reply is None:
            raise self._error
        return replace(work.reply, fetched_bytes=self._fetched_bytes)

    def _add(self, question: Question) -> _Work:
        if len(self._work) >= QUESTIONS_MAX:
            self._work = {asked: work for asked, work in self._work.items() if not work.done.is_set()}
        if len(self._work) >= QUESTIONS_MAX:
            raise TryAgain(f"the backup's file reader is busy with {QUESTIONS_MAX} requests; try again later")
        work = self._work[question] = _Work()
        self._queue.send_nowait((question, work))
        return work

    def stop(self) -> None:
        self.is_ending = True
        self._scope.cancel()

    async def run(self, boot: Boot) -> None:
        """Boot, and answer questions until idle or stopped. Raises nothing."""
        try:
            with self._scope:
                async with boot(self._note_fetched) as dialogue:
                    await self._answer(dialogue)
        except HypervisorError as error:
            self._error = error
        except BadReply as error:
            self._error = Refused(f"the file reader has failed, because {error}; a file system may be damaged")
        except OSError as error:
            self._error = NextHost(f"the file reader does not start: {error}")
        except Exception as error:  # it must not end the agent
            log.exception("a file reader has failed")
            self._error = Refused(f"the file reader has failed ({error!r}); see its host's log")
        finally:
            self.is_ending = True
            self._used_s = trio.current_time()
            self.ended.set()
            for work in self._work.values():
                work.done.set()

    def _note_fetched(self, fetched_bytes: int) -> None:
        self._fetched_bytes = fetched_bytes

    async def _answer(self, dialogue: Dialogue) -> None:
        while True:
            with trio.move_on_after(IDLE_S) as idling:
                question, work = await self._queued.receive()
            if idling.cancelled_caught:
                self.is_ending = True
                return
            with trio.move_on_after(REPLY_S_MAX):
                work.reply = await dialogue.ask(question)
            if work.reply is None:
                raise BadReply(f"it did not reply in {REPLY_S_MAX / 60:.0f} minutes")
            if question.is_download:
                self.is_downloading = work.reply.has_more
            self._used_s = trio.current_time()
            work.done.set()


@dataclass
class _Readers:
    nursery: trio.Nursery
    by_backup: dict[str, Reader] = field(default_factory=dict)
    """A reader that has ended stays for a while, so that a caller who asks again learns why."""


_of_host: Final[WeakKeyDictionary[Host, _Readers]] = WeakKeyDictionary()


async def keep_readers(host: Host) -> None:
    """Hold the readers' tasks, and remove what an earlier agent or a failed libvirt has left. Runs until cancelled."""

    def is_wanted(name: str) -> bool:
        return any(each.name == name and not each.ended.is_set() for each in readers.by_backup.values())

    async with trio.open_nursery() as nursery:
        readers = _of_host[host] = _Readers(nursery)
        while True:
            with suppress(HypervisorError):
                await vm.remove_leftovers(host, is_wanted)
            await trio.sleep(TIDY_S)
            for backup_id, reader in list(readers.by_backup.items()):
                if reader.ended.is_set() and reader.idle_s > TIDY_S:
                    del readers.by_backup[backup_id]


async def ask_reader(host: Host, call: AskReader, channel: Channel) -> Reply:
    readers, spec = _of_host[host], call.spec
    while (reader := readers.by_backup.get(spec.backup_id)) is not None:
        if not reader.is_ending or reader.owes(call.question):
            return await reader.ask(call.question)
        if reader.ended.is_set():
            break
        await reader.ended.wait()  # the backup has one claim, so its readers take turns
    if not (images.image_folder(host, spec.image_md5) / images.RAMDISK).exists():
        raise Gone(f"host {host.name} lacks the image of file readers", NO_IMAGE)
    reader = readers.by_backup[spec.backup_id] = Reader(vm.new_name(host))
    readers.nursery.start_soon(reader.run, partial(vm.running, host, reader.name, spec))
    return await reader.ask(call.question)


async def list_readers(host: Host, call: ListReaders, channel: Channel) -> tuple[RunningReader, ...]:
    readers = _of_host[host].by_backup
    running = {key: each for key, each in readers.items() if not each.ended.is_set()}
    return tuple(RunningReader(key, each.idle_s, each.is_downloading) for key, each in running.items())


async def stop_reader(host: Host, call: StopReader, channel: Channel) -> None:
    if (reader := _of_host[host].by_backup.get(call.backup_id)) is not None:
        reader.stop()
        await reader.ended.wait()


HANDLERS: Final[Handlers] = {
    AskReader: ask_reader,
    ListReaders: list_readers,
    StopReader: stop_reader,
    StoreReaderImage: images.store_image,
}

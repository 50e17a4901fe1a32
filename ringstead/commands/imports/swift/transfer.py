"""One object or version from Swift to Ringstead: read, written on condition, read back, noted.

Idea: the source's response is the body of the request to Ringstead, and its ETag goes along, so Ringstead stores nothing
that was damaged or cut off. If the content is there already, only the metadata is sent.

Invariants:
- A write replaces nothing, or exactly the state of an earlier copy: a client that writes meanwhile wins.
- A copy is noted as complete only after it was read back.
- A copy is deleted only after the source has denied the object itself. That a listing lacks it is no evidence.
"""

from __future__ import annotations

import json
import time
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from proxy.store.version_names import NULL
from proxy.swift.imports import IMPORT, STATE
from ringstead.commands.imports.compare import Copied
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.streams import WHOLE_BYTES_MAX, Body
from ringstead.commands.imports.swift.connection import Answer, SwiftFailure
from ringstead.commands.imports.swift.history import (
    Row,
    Step,
    listed,
    marker_above,
    time_text,
    timestamp_text,
    version_note,
)
from ringstead.commands.imports.swift.names import Names
from ringstead.commands.imports.swift.objects import (
    DELETE_AT,
    Described,
    check_whole,
    describe,
    link_headers,
    open_object,
    relinked,
)
from ringstead.commands.imports.swift.server import Fields, Place, Server
from ringstead.commands.imports.swift.settings import differing
from ringstead.commands.imports.swift.survey import ContainerPlan
from ringstead.commands.imports.workers import Limit, Progress

AS_IMPORT: Final = {IMPORT.decode(): "object"}
_EXPIRES_SOON_S: Final = 5


class Outcome(Enum):
    """How an attempt to copy ended, if not in a failure."""

    COPIED = auto()
    THERE = auto()
    """It needed no write."""
    VANISHED = auto()
    """The source lists it, but does not have it."""
    OVERTAKEN = auto()
    """A client wrote to Ringstead first; the last comparison judges that."""


class NotYet(Exception):
    """The object refers to others, which have to be copied first. The text says what Ringstead missed."""


class Transfer:
    """Copies and deletes single objects and versions."""

    def __init__(
        self, source: Server, target: Server, memory: Memory, names: Names, limit: Limit, overwrite: bool
    ) -> None:
        self._source = source
        self._target = target
        self._memory = memory
        self._names = names
        self._limit = limit
        self._overwrite = overwrite

    def copy(self, plan: ContainerPlan, step: Step, progress: Progress, *, references: bool) -> Outcome:
        """`references`: manifests and symlinks are copied too. Raises SwiftFailure, NotYet, Stopped."""
        if step.row.marker:
            return self._put_marker(plan, step.row)
        if step.row.refers and not references:
            raise NotYet
        attempts = 0

        def attempt() -> Outcome:
            nonlocal attempts
            attempts += 1
            return self._copy_once(plan, step, progress, references, repeated=attempts > 1)

        return self._source.retries.call(attempt)

    def note(self, plan: ContainerPlan, step: Step, modified_us: int, digest: str = "") -> None:
        """Remember that it got to Ringstead: if it is missing later, a client has deleted it."""
        if step.versioned:
            self._memory.note_version(plan.pair.target, step.row.key, version_note(step.row, digest))
        else:
            self._memory.complete(plan.pair.target, listed(step.row.key, modified_us), str(modified_us))

    def is_gone(self, plan: ContainerPlan, step: Step) -> bool:
        """Whether the source denies what a copy was made of. Raises SwiftFailure, Stopped."""
        place, row = plan.source.at(step.row.key), step.row
        if not step.versioned:
            return self._source.head(place, {"symlink": "get"}) is None
        if plan.source_versioned:
            query = {"version-id": time_text(row.written_us), "symlink": "get"}
            with self._source.retries.call(lambda: self._source.once("HEAD", place, query, or_missing=True)) as answer:
                if answer.status != 404 or answer.headers.get("content-type", "").startswith("application/x-deleted"):
                    return False
        null = describe(self._source, place, Row(row.key, 0, NULL if plan.source_versioned else ""))
        return null is None or null.modified_us > row.written_us

    def delete(self, plan: ContainerPlan, step: Step) -> bool:
        """Delete a copy; False if a client has changed it. Raises SwiftFailure, Stopped."""
        place, row = plan.target.at(step.row.key), step.row
        headers = dict(AS_IMPORT)
        if not row.marker:
            here = self._here(place, step)
            if here is None or not self._is_ours(step, here):
                return False
            headers[STATE.decode()] = here.state
        try:
            self._target.ask("DELETE", place, {"version-id": row.version_id} if row.version_id else None, headers)
        except SwiftFailure as failure:
            if failure.status == 412:
                return False
            if failure.status != 404:
                raise
        if step.versioned:
            self._memory.forget_version(plan.pair.target, row.key, row.identity)
        else:
            self._memory.forget(plan.pair.target, row.key)
        return True

    def _put_marker(self, plan: ContainerPlan, row: Row) -> Outcome:
        try:
            self._target.ask("DELETE", plan.target.at(row.key), None, {IMPORT.decode(): f"version {row.identity}"})
        except SwiftFailure as failure:
            if failure.status != 412 and not (failure.status == 404 and self._target.head(plan.target)):
                raise  # 412: it is there; 404: Swift's answer where a marker covers nothing
        self._memory.note_version(plan.pair.target, row.key, version_note(row, ""))
        return Outcome.COPIED

    def _copy_once(
        self, plan: ContainerPlan, step: Step, progress: Progress, references: bool, *, repeated: bool
    ) -> Outcome:
        row, place = step.row, plan.target.at(step.row.key)
        here = self._here(place, step) if step.here is not None or repeated else None
        if step.here is not None and here is None:
            return Outcome.OVERTAKEN
        body = here is None or step.transfer_bytes > 0 or repeated  # the listing may be wrong about the content
        opened = open_object(self._source, plan.source.at(row.key), row, body=body)
        if opened is None:
            return Outcome.VANISHED
        there, answer = opened
        with answer:
            if there.modified_us < row.modified_us:
                raise SwiftFailure(self._source.name, "", "it gives an older object than it lists", again=True)
            if there.refers and not references:
                raise NotYet
            if there.expired:  # the marker first, so that the version is never current
                self._put_marker(plan, marker_above(row))
                step = replace(step, source=replace(row, latest=False))
            wanted = relinked(there, self._names.account)
            if here is not None and not _differences(step, wanted, here):
                self.note(plan, step, wanted.modified_us, wanted.digest)
                return Outcome.COPIED if repeated else Outcome.THERE
            if here is not None and not self._may_replace(step, here):
                return Outcome.OVERTAKEN
            try:
                self._write(plan, step, wanted, here, answer, progress)
            except SwiftFailure as failure:
                return self._refused(plan, there, failure)
        return self._read_back(plan, step, wanted)

    def _may_replace(self, step: Step, here: Described) -> bool:
        """Whether it is what the listing showed. A version's metadata shows in no listing: raises SwiftFailure."""
        if not step.versioned:
            return step.here is not None and here.modified_us == step.here.modified_us
        if not (self._overwrite or self._is_ours(step, here)):
            message = "this version has other metadata, which the import did not write; --overwrite replaces it"
            raise SwiftFailure(self._target.name, "", message)
        return True

    def _write(
        self,
        plan: ContainerPlan,
        step: Step,
        wanted: Described,
        here: Described | None,
        answer: Answer,
        progress: Progress,
    ) -> None:
        place = plan.target.at(step.row.key)
        headers = {**wanted.metadata, IMPORT.decode(): f"version {step.row.identity}"}
        if not step.versioned:
            headers[IMPORT.decode()] = f"object {timestamp_text(wanted.modified_us)}"
            if here is not None and isinstance(step.note, Copied) and self._is_ours(step, here):
                self.note(plan, step, here.modified_us)  # the next note would forget an interrupted copy
            self._memory.begin(plan.pair.target, listed(step.row.key, wanted.modified_us))
        if here is not None:
            headers[STATE.decode()] = here.state
        elif not step.versioned:
            headers["if-none-match"] = "*"
        if here is not None and here.content == wanted.content:
            self._target.once("POST", place, None, headers, b"").document()
        elif here is not None and step.versioned:
            raise SwiftFailure(self._target.name, "", "it has a version of this id with other content")
        elif wanted.link is not None:
            self._target.once("PUT", place, None, headers | link_headers(self._target, wanted.link), b"").document()
        elif wanted.segments is not None:
            manifest = json.dumps(wanted.segments, separators=(",", ":"), ensure_ascii=False).encode()
            self._target.once("PUT", place, {"multipart-manifest": "put"}, headers, manifest).document()
        else:
            self._put_bytes(place, headers, wanted.etag, answer, progress)

    def _put_bytes(self, place: Place, headers: Fields, etag: str, answer: Answer, progress: Progress) -> None:
        length = answer.length
        sent = {**headers, "etag": etag} | ({} if length is None else {"content-length": str(length)})
        damaged = SwiftFailure(self._source.name, "", "its content does not match its ETag", again=True)
        with Body(answer.read, answer.close, length, self._limit, progress) as body:
            content = body.read_all() if length is not None and length <= WHOLE_BYTES_MAX else body
            if body.complete and body.digest != etag:
                raise damaged
            try:
                self._target.once("PUT", place, None, sent, content).document()
            except SwiftFailure as failure:
                if failure.status == 422:
                    failure.again = True
                    raise (damaged if body.digest != etag else failure) from None
                raise
            body.sent = True

    def _refused(self, plan: ContainerPlan, there: Described, failure: SwiftFailure) -> Outcome:
        """What a failed write means. Raises SwiftFailure, NotYet."""
        if failure.server != self._target.name:
            raise failure
        if failure.status == 412:
            failure.again = True  # the next attempt sees who was quicker: a client, or an attempt whose answer was lost
        if failure.status == 400 and _expires_soon(there.metadata):
            return Outcome.VANISHED
        if there.pins and failure.status in (400, 409) and not _is_superseded(failure):
            check_whole(self._source, plan.source.account, there)
            raise NotYet(str(failure)) from failure
        raise failure

    def _read_back(self, plan: ContainerPlan, step: Step, wanted: Described) -> Outcome:
        copy = self._here(plan.target.at(step.row.key), step)
        # A copy with another time is a client's, written since.
        ours = copy is not None and (step.versioned or copy.modified_us == wanted.modified_us)
        if ours and copy is not None and (wrong := _differences(step, wanted, copy)):
            raise SwiftFailure(self._target.name, "", f"the copy reads back with another {', '.join(wrong)}")
        self.note(plan, step, wanted.modified_us, wanted.digest)
        return Outcome.COPIED

    def _here(self, place: Place, step: Step) -> Described | None:
        """Ringstead's copy, with the condition for replacing it."""
        return describe(self._target, place, copy_row(step), copy_mark(step))

    @staticmethod
    def _is_ours(step: Step, here: Described) -> bool:
        if isinstance(step.note, Copied):
            return str(here.modified_us) in (step.note.etag, step.note.source_etag)
        return here.digest == step.noted_digest


def copy_row(step: Step) -> Row:
    """What names a step's copy in Ringstead."""
    if step.versioned:
        return Row(step.row.key, 0, time_text(step.row.written_us))
    return step.here or Row(step.row.key, 0)


def copy_mark(step: Step) -> Fields:
    """The header with which Ringstead tells a copy's state, and its expiry even if it is a version."""
    return {IMPORT.decode(): f"version {step.row.identity}"} if step.versioned else AS_IMPORT


def differences(wanted: Described, here: Described) -> list[str]:
    """Name what differs between a copy and its source, its bytes and time aside."""
    wrong = differing(wanted.metadata, here.metadata)
    return wrong if wanted.content == here.content else ["target" if wanted.link else "content", *wrong]


def _differences(step: Step, wanted: Described, here: Described) -> list[str]:
    wrong = differences(wanted, here)
    return wrong if step.versioned or wanted.modified_us == here.modified_us else [*wrong, "time"]


def _expires_soon(metadata: Fields) -> bool:
    at = metadata.get(DELETE_AT, "")
    return at.isdecimal() and int(at) <= time.time() + _EXPIRES_SOON_S


def _is_superseded(failure: SwiftFailure) -> bool:
    """Whether Ringstead has refused the write as an import. Swift's errors have no code, so this reads the answer's text."""
    return "Not imported" in str(failure)

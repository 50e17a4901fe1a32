"""`--verify`: read every object on both servers, and say in what they differ. Nothing is written."""

from __future__ import annotations

from contextlib import closing

from ringstead.commands.imports.streams import Body
from ringstead.commands.imports.swift.connection import Answer
from ringstead.commands.imports.swift.history import Step
from ringstead.commands.imports.swift.names import Names
from ringstead.commands.imports.swift.objects import check_whole, open_object, relinked
from ringstead.commands.imports.swift.server import Server
from ringstead.commands.imports.swift.settings import differing, settings_in
from ringstead.commands.imports.swift.survey import ContainerPlan
from ringstead.commands.imports.swift.transfer import copy_mark, copy_row, differences
from ringstead.commands.imports.workers import Limit, Progress

MISSING = "it is missing in Ringstead"


class Verifier:
    """Compares single objects and versions."""

    def __init__(self, source: Server, target: Server, names: Names, limit: Limit, progress: Progress) -> None:
        self._source = source
        self._target = target
        self._names = names
        self._limit = limit
        self._progress = progress

    def difference(self, plan: ContainerPlan, step: Step) -> str | None:
        """How the copy differs; empty if it does not, None if the source has no such object. Raises SwiftFailure."""
        if step.row.marker:
            return "" if step.here is not None and step.here.marker else MISSING
        return self._source.retries.call(lambda: self._compare(plan, step))

    def _compare(self, plan: ContainerPlan, step: Step) -> str | None:
        opened = open_object(self._source, plan.source.at(step.row.key), step.row, body=step.here is not None)
        if opened is None:
            return None
        with closing(opened[1]):
            if step.here is None:
                check_whole(self._source, plan.source.account, opened[0])
                return MISSING
            there = relinked(opened[0], self._names.account)
            digest = self._digest(opened[1], counted=True) if there.etag else ""
        opened = open_object(
            self._target, plan.target.at(step.row.key), copy_row(step), body=True, headers=copy_mark(step)
        )
        if opened is None:
            return MISSING
        with closing(opened[1]):
            wrong = differences(there, opened[0])
            if digest and "content" not in wrong and self._digest(opened[1], counted=False) != digest:
                wrong.insert(0, "bytes")
        return f"the copy differs in {', '.join(wrong)}" if wrong else ""

    def _digest(self, answer: Answer, *, counted: bool) -> str:
        with Body(answer.read, answer.close, answer.length, self._limit, self._progress) as body:
            while body.read():
                pass
            body.sent = counted
            return body.digest


def different_settings(plan: ContainerPlan) -> list[str]:
    """The headers of an account or container that were not the source's when it was surveyed."""
    here = settings_in(plan.here)
    return [name for group, wanted in plan.settings.items() for name in differing(wanted, here[group])]

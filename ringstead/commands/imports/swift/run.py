"""An import from Swift, from its plan to its result: settings, objects, what refers to them, quotas, comparison.

Problem: Ringstead, like Swift, takes a manifest or a static symlink only if what it names is there. That may be in another
container or account, and may be a manifest or a link itself.

Idea: rounds. The first copies plain objects. Each further one lists again the containers in which something had to wait,
and tries that, until nothing waits or a round gets no further.

Rejected: sorting all objects by their references, which needs them all in memory and a request for each beforehand.

Invariants:
- Whatever was not copied is in the result, with the reason.
- A name's versions are copied newest first, so an interrupted import never shows an old one as current.
- ACLs come before the objects, and quotas after them. Deletions come last, when no manifest needs the old segments.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from proxy.store.version_names import NULL
from ringstead.commands.imports.compare import KeyVerdict
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.results import Failed, Refusals, Result
from ringstead.commands.imports.survey import SKIP_SETTING, Choices
from ringstead.commands.imports.swift.connection import SwiftFailure
from ringstead.commands.imports.swift.history import Step
from ringstead.commands.imports.swift.names import Names
from ringstead.commands.imports.swift.objects import BROKEN
from ringstead.commands.imports.swift.server import Server
from ringstead.commands.imports.swift.settings import copy_group, create, loosens, settings_in
from ringstead.commands.imports.swift.survey import ContainerPlan, Survey
from ringstead.commands.imports.swift.transfer import NotYet, Outcome, Transfer
from ringstead.commands.imports.swift.verify import Verifier, different_settings
from ringstead.commands.imports.workers import Amount, Limit, Progress, Workers, show
from ringstead.errors import RingsteadError

_PROGRESS_OBJECTS: Final = 100
_WOULD_SHOW: Final = "the newest version was not copied, and this one would take its place"


class SwiftImport:
    """Copies accounts from Swift: `survey.plan`, then `run` or `verify`."""

    def __init__(
        self,
        source: Server,
        target: Server,
        memory: Memory,
        workers: Workers,
        names: Names,
        choices: Choices,
        limit: Limit,
    ) -> None:
        self.survey = Survey(source, target, memory, names, choices)
        self._source = source
        self._target = target
        self._memory = memory
        self._workers = workers
        self._overwrite = choices.overwrite
        self._transfer = Transfer(source, target, memory, names, limit, choices.overwrite)
        self._verifier = partial(Verifier, source, target, names, limit)
        self._result = Result()
        self._refusals = Refusals()
        self._lock = threading.Lock()
        self._settled: set[tuple[str, str, int]] = set()
        """What this run does not try again: it has failed, or the source does not have it."""
        self._waiting: dict[str, list[Failed]] = {}
        """By container: what this round could not copy yet. Without reasons in the first round."""

    def run(self, accounts: Sequence[ContainerPlan], delete: bool) -> Result:
        """Copy what differs, then compare. Raises SwiftFailure where a server refuses everything, RingsteadError."""
        containers = [plan for account in accounts for plan in account.containers]
        show("creating containers")
        for plans in (accounts, containers):
            for plan in plans:  # side by side: some settings take seconds to reach every proxy
                self._workers.submit(partial(self._prepare, plan))
            self._workers.finish()
        show("")
        total = Amount(sum(plan.copy_objects for plan in containers), sum(plan.copy_bytes for plan in containers))
        with Progress(total) as progress:
            self._copy_in_rounds([plan for plan in containers if plan.copy_objects], progress)
        for plan in containers:
            self._compare(plan, delete)
        for plan in (*containers, *accounts):
            if "quotas" in plan.settings:
                self._workers.submit(partial(self._copy_settings, plan, "quotas"))
        self._workers.finish()
        show("")
        return self._result

    def verify(self, accounts: Sequence[ContainerPlan]) -> Result:
        """Read everything on both sides; what differs counts as failed. Raises SwiftFailure."""
        containers = [plan for account in accounts for plan in account.containers]
        for plan in (*accounts, *containers):
            if not plan.exists:
                self._result.failed.append(Failed(plan.pair.source, "", "it is missing in Ringstead"))
            elif wrong := different_settings(plan):
                self._result.failed.append(Failed(plan.pair.source, "", f"the copy differs in {', '.join(wrong)}"))
        total = Amount(sum(plan.objects for plan in containers), sum(plan.size_bytes for plan in containers))
        with Progress(total) as progress:
            verifier = self._verifier(progress)
            for plan in containers:
                for step in (step for steps in self.survey.steps(plan) for step in steps):
                    if step.source is None:
                        self._count(step.verdict)
                    else:
                        self._workers.submit(partial(self._verify, verifier, plan, step, progress))
            self._workers.finish()
        return self._result

    # ---------------------------------------------------------------------------------------------------------- settings

    def _prepare(self, plan: ContainerPlan) -> None:
        self._memory.begin_bucket(plan.pair.target, plan.pair.source, empty=not plan.known)
        try:
            if not plan.exists:
                create(self._target, self._memory, plan.target, plan.policy, plan.settings["versioning"])
            copy_group(
                self._target, self._memory, plan.target, "versioning", plan.settings["versioning"], self._overwrite
            )
        except SwiftFailure as failure:
            if failure.ends_all:
                raise
            raise RingsteadError(f"no object was copied: {plan.pair.target!r}: {failure}") from failure
        plan.exists = plan.known = True
        for group, wanted in plan.settings.items():
            if group != "versioning" and (group != "quotas" or loosens(wanted, settings_in(plan.here)[group])):
                self._copy_settings(plan, group)

    def _copy_settings(self, plan: ContainerPlan, group: str) -> None:
        try:
            copy_group(self._target, self._memory, plan.target, group, plan.settings[group], self._overwrite)
        except SwiftFailure as failure:
            if failure.ends_all:
                raise
            failed = Failed(plan.pair.source, "", f"{group}: {failure}; {SKIP_SETTING} {group} skips it")
            with self._lock:
                if group != "quotas" or failed not in self._result.failed:  # quotas may be tried twice
                    self._result.failed.append(failed)

    # ----------------------------------------------------------------------------------------------------------- objects

    def _copy_in_rounds(self, plans: Sequence[ContainerPlan], progress: Progress) -> None:
        references = False
        while plans:
            self._waiting = {}
            copied = self._result.copied
            for plan in plans:
                for steps in self.survey.steps(plan):
                    if any(self._is_due(plan, step) for step in steps):
                        self._workers.submit(partial(self._copy_name, plan, steps, progress, references))
            self._workers.finish()
            if references and copied == self._result.copied:
                self._result.failed += [failed for waiting in self._waiting.values() for failed in waiting]
                return
            plans, references = [plan for plan in plans if plan.pair.source in self._waiting], True

    def _is_due(self, plan: ContainerPlan, step: Step) -> bool:
        return step.verdict is KeyVerdict.COPY and _key(plan, step) not in self._settled

    def _copy_name(self, plan: ContainerPlan, steps: Sequence[Step], progress: Progress, references: bool) -> None:
        """Copy an object, or those of a name's versions that are missing."""
        due = [step for step in steps if self._is_due(plan, step)]
        for step in due:
            covers = step is steps[0] and step.here is None
            older = due[1:] if covers else []
            try:
                self._make_room(plan, steps, step, references)
                outcome = self._transfer.copy(plan, step, progress, references=references)
            except NotYet as missing:
                with self._lock:
                    waiting = self._waiting.setdefault(plan.pair.source, [])
                    if references:
                        waiting += [_failed(plan, step, f"what it refers to was not copied: {missing}")]
                        waiting += [_failed(plan, one, _WOULD_SHOW) for one in older]
            except SwiftFailure as failure:
                self._fail(plan, step, failure)
                self._leave_out(plan, older, progress)
                progress.add(objects=1)
            else:
                self._ended(plan, step, outcome)
                progress.add(objects=1)
                if outcome is not Outcome.VANISHED:
                    continue
                self._leave_out(plan, older, progress)
            if covers:
                return

    def _leave_out(self, plan: ContainerPlan, older: Sequence[Step], progress: Progress) -> None:
        """Report the versions below a newest one that was not copied."""
        for step in older:
            self._settle(plan, step, _failed(plan, step, _WOULD_SHOW))
        progress.add(objects=len(older))

    def _make_room(self, plan: ContainerPlan, steps: Sequence[Step], step: Step, references: bool) -> None:
        """Remove the import's own copy from before the source had versions: no version can be put beside it."""
        null = steps[-1]
        if step is steps[0] and step.versioned and null.verdict is KeyVerdict.GONE and null.row.version_id == NULL:
            if step.row.refers and not references:
                raise NotYet
            self._transfer.delete(plan, null)

    def _ended(self, plan: ContainerPlan, step: Step, outcome: Outcome) -> None:
        self._refusals.reset()
        with self._lock:
            if outcome is Outcome.COPIED:
                self._result.copied += 1
                self._result.copied_bytes += step.transfer_bytes
            elif outcome is Outcome.VANISHED:
                self._result.vanished += 1
                self._settled.add(_key(plan, step))

    def _fail(self, plan: ContainerPlan, step: Step, failure: SwiftFailure) -> None:
        """Record a failed step. Raises the failure if it ends the import."""
        if failure.ends_all:
            raise failure
        ours = failure.server == self._target.name
        if ours:
            self._refusals.add(failure)
        unreadable = not ours and (failure.code == BROKEN or failure.status in (401, 403))
        self._settle(plan, step, _failed(plan, step, str(failure), unreadable))

    def _settle(self, plan: ContainerPlan, step: Step, failed: Failed) -> None:
        with self._lock:
            self._settled.add(_key(plan, step))
            self._result.failed.append(failed)

    @contextmanager
    def _failures(self, plan: ContainerPlan, step: Step) -> Iterator[None]:
        try:
            yield
        except SwiftFailure as failure:
            self._fail(plan, step, failure)

    # --------------------------------------------------------------------------------------------------------- comparing

    def _compare(self, plan: ContainerPlan, delete: bool) -> None:
        """Compare both listings once more, and delete if that is asked for."""
        failed = {failure.key for failure in self._result.failed if failure.bucket == plan.pair.source}
        for count, steps in enumerate(self.survey.steps(plan)):
            if not count % _PROGRESS_OBJECTS:
                show(f"comparing {plan.pair.source}: {count:,} of {plan.objects:,}")
            has_failed = steps[0].row.key in failed
            complete = not has_failed and not any(self._is_due(plan, step) for step in steps)
            for step in steps:
                if step.verdict is KeyVerdict.COPY:
                    self._result.newer += self._is_due(plan, step) and not has_failed
                elif step.verdict is KeyVerdict.GONE and delete and complete:
                    self._workers.submit(partial(self._delete, plan, step))
                else:
                    self._count(step.verdict)
                if step.verdict is KeyVerdict.CONFLICT and not has_failed:
                    self._settle(plan, step, _failed(plan, step, f"{step.verdict.value}; --overwrite replaces it"))
                elif step.verdict is KeyVerdict.SAME and step.note is None and step.here is not None:
                    self._transfer.note(plan, step, step.here.modified_us)  # the notes were lost
        self._workers.finish()

    def _delete(self, plan: ContainerPlan, step: Step) -> None:
        with self._failures(plan, step):
            if not self._transfer.is_gone(plan, step):
                self._count(KeyVerdict.SAME)  # the source's listing is late
            elif not self._transfer.delete(plan, step):
                self._count(KeyVerdict.KEPT)
            else:
                with self._lock:
                    self._result.deleted += 1

    def _verify(self, verifier: Verifier, plan: ContainerPlan, step: Step, progress: Progress) -> None:
        with self._failures(plan, step):
            if difference := verifier.difference(plan, step):
                self._settle(plan, step, _failed(plan, step, difference))
            elif difference is None:
                self._ended(plan, step, Outcome.VANISHED)
            else:
                self._count(KeyVerdict.SAME)
        progress.add(objects=1)

    def _count(self, verdict: KeyVerdict) -> None:
        with self._lock:
            self._result.compared[verdict] += 1


def _key(plan: ContainerPlan, step: Step) -> tuple[str, str, int]:
    return plan.pair.source, step.row.key, step.row.written_us if step.versioned else 0


def _failed(plan: ContainerPlan, step: Step, reason: str, unreadable: bool = False) -> Failed:
    return Failed(plan.pair.source, step.row.key, reason, unreadable, step.row.version_id)

"""Follows the tasks of machines to their ends, and shows their progress.

A task takes minutes and outlives its controller, so the wait does too: it only reads, and asks again while nobody answers.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from ringstead.commands.cloud.machine.text import command_text, say
from ringstead.commands.cloud.session import Session
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.settings.sizes import size_text
from ringstead_common.waiting import pause, polls
from scheduler.requests.machines import ShowMachine

if TYPE_CHECKING:
    from scheduler.answers.machines import MachineDetails, MachineWork

POLL_S: Final = 0.5
OUTAGE_S_MAX: Final = 600.0
"""How long no controller may answer. Its node can reboot in that time."""


class Meter:
    """Describes one machine's step, with its bytes and their rate since the step was first seen."""

    def __init__(self) -> None:
        self._step = ""
        self._first_s = self._last_s = 0.0
        self._first_bytes = self._last_bytes = 0

    def line(self, work: MachineWork, now_s: float) -> str:
        """Take in the task's present state, and return its step, with the bytes done and their rate if it has any."""
        starts_anew = work.step != self._step or work.done_bytes < self._last_bytes or not self._last_bytes
        if starts_anew:
            self._step = work.step
            self._first_s = self._last_s = now_s
            self._first_bytes = self._last_bytes = work.done_bytes
        elif work.done_bytes > self._last_bytes:  # the installer reports less often than it is asked about
            self._last_s = now_s
            self._last_bytes = work.done_bytes
        if not work.total_bytes:
            return work.step
        line = f"{work.step}, {size_text(work.done_bytes)} of {size_text(work.total_bytes)}"
        elapsed_s = self._last_s - self._first_s
        if elapsed_s <= 0:
            return line
        moved_bytes = self._last_bytes - self._first_bytes
        return f"{line}, {size_text(moved_bytes / elapsed_s)}/s"


class _Display:
    """Shows running tasks: on a terminal in one line, elsewhere in a line for each step and each tenth of its bytes."""

    def __init__(self, progress: Progress, *, is_quiet: bool) -> None:
        self._progress = progress
        self._is_quiet = is_quiet
        self._meters: defaultdict[str, Meter] = defaultdict(Meter)
        self._said: dict[tuple[str, str], object] = {}

    def show(self, works: dict[str, MachineWork]) -> None:
        """Show the progress of these tasks, by their machines' names, and print each new prompt or failure as a note."""
        progress = self._progress
        lines = []
        for name, work in works.items():
            if self._is_new(name, "prompt", work.prompt) and work.prompt:
                progress.note(work.prompt, name)
            if not self._is_quiet:
                for failure in work.failures:
                    progress.note_once(failure, name)
            line = f"{name}: {self._meters[name].line(work, time.monotonic())}"
            lines.append(line)
            tenth = 10 * work.done_bytes // max(1, work.total_bytes)
            if not progress.is_on_terminal and self._is_new(name, "step", (work.step, tenth)):
                progress.log(line)
        if progress.is_on_terminal:
            progress.show(lines[0] if len(lines) == 1 else _summary(list(works.values())))

    def _is_new(self, name: str, topic: str, value: object) -> bool:
        """Remember a machine's value on a topic, and tell whether it differs from the last one."""
        old = self._said.get((name, topic))
        self._said[name, topic] = value
        return old != value


def _summary(works: Sequence[MachineWork]) -> str:
    """Sum up several tasks by their steps, such as `2 writing the system (40%), 1 starting the installer`."""
    parts = []
    for step, count in Counter(work.step for work in works).most_common():
        done_bytes = sum(work.done_bytes for work in works if work.step == step)
        total_bytes = sum(work.total_bytes for work in works if work.step == step)
        share = f" ({done_bytes / total_bytes:.0%})" if total_bytes else ""
        parts.append(f"{count} {step}{share}")
    return ", ".join(parts)


def follow_all(session: Session, machines: Sequence[MachineDetails]) -> Iterator[MachineDetails]:
    """Show the progress of the machines' tasks, and yield each machine as soon as its task has ended or is held.

    Raises ClusterDown after OUTAGE_S_MAX without an answer.
    """
    with Progress(quiet=session.as_json, fit=True) as progress:
        display = _Display(progress, is_quiet=session.as_json)
        while machines:
            name = machines[0].record.name if len(machines) == 1 else "NAME"
            abort = command_text("abort", name)
            progress.on_interrupt = f"only the wait is interrupted; the task goes on, and {abort} stops it"
            running = {each.record.name: each.work for each in machines if each.work and not each.work.held}
            for each in machines:
                if each.record.name not in running:
                    progress.clear()
                    yield each
            if not running:
                return
            display.show(running)
            machines = _poll(session, [each for each in machines if each.record.name in running], progress)


def _poll(session: Session, machines: Sequence[MachineDetails], progress: Progress) -> list[MachineDetails]:
    """Pause, and then read the machines afresh. While no controller answers, ask again, for up to OUTAGE_S_MAX."""
    pause(POLL_S)
    outage = None
    for _ in polls(OUTAGE_S_MAX, POLL_S):
        try:
            return [session.send(ShowMachine(each.record.id), typed=True) for each in machines]
        except ClusterDown as error:
            if outage is None:
                progress.note("no controller answers; waiting for one")
            outage = error
    raise ClusterDown(f"{outage}; the task goes on when a controller runs again")


def failure_text(details: MachineDetails) -> str:
    """Say why a followed task did not succeed; empty if it did."""
    record = details.record
    if details.work and details.work.held:
        return f"machine {record.name}: task {details.work.task_id} is {details.work.held}"
    if record.fault:
        return f"machine {record.name}: {record.fault}; see {command_text('log', record.name)}"
    return ""


def follow(session: Session, details: MachineDetails) -> MachineDetails:
    """Wait for a machine's task, showing its progress, and return the machine afterwards.

    Raises RingsteadError if the task has failed or is held.
    """
    (ended,) = follow_all(session, [details])
    if failure := failure_text(ended):
        raise RingsteadError(failure)
    return ended


def finish(session: Session, details: MachineDetails, outcome: str) -> None:
    """Follow a machine's task, and print `machine NAME OUTCOME`. With `--no-wait`, only say that it has started."""
    if session.wait or not details.work:
        say(session, follow(session, details), outcome)
    else:
        say(session, details, started_text(details))


def started_text(details: MachineDetails) -> str:
    """Say that a machine's task runs, and which command follows it. The text continues `machine NAME`."""
    return f"is {details.record.state.value}; {command_text('show', details.record.name, '--wait')} follows it"

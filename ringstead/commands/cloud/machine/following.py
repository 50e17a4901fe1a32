"""Follows the tasks of machines to their ends, and shows their progress.

A task takes minutes and outlives its controller, so the wait does too: it only reads, and asks again while nobody answers.
"""

from __future__ import annotations

import shutil
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.database.text import note
from ringstead.commands.cloud.following import Progress
from ringstead.commands.cloud.machine.text import command_text, say
from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.settings.sizes import size_text
from scheduler.requests.machines import ShowMachine

if TYPE_CHECKING:
    from scheduler.answers.machines import MachineDetails, MachineWork

POLL_S: Final = 0.5
OUTAGE_S_MAX: Final = 600.0
"""How long no controller may answer. Its node can reboot in that time."""
_SECONDS_WIDTH: Final = 10
"""The room for what `Progress` adds to a line."""


class Meter:
    """One machine's step, with its bytes and their rate since the step was first seen."""

    def __init__(self) -> None:
        self._step, self._first, self._last = "", (0.0, 0), (0.0, 0)

    def line(self, work: MachineWork, now_s: float) -> str:
        if work.step != self._step or work.done_bytes < self._last[1] or not self._last[1]:
            self._step, self._first, self._last = work.step, (now_s, work.done_bytes), (now_s, work.done_bytes)
        elif work.done_bytes > self._last[1]:  # the installer reports less often than it is asked about
            self._last = now_s, work.done_bytes
        if not work.total_bytes:
            return work.step
        line = f"{work.step}, {size_text(work.done_bytes)} of {size_text(work.total_bytes)}"
        seconds, moved_bytes = self._last[0] - self._first[0], self._last[1] - self._first[1]
        return f"{line}, {size_text(moved_bytes / seconds)}/s" if seconds > 0 else line


class _Display:
    """On a terminal, one line that is rewritten. Elsewhere, a line for each step and each tenth of its bytes."""

    def __init__(self, *, is_quiet: bool) -> None:
        self._is_quiet, self._progress = is_quiet, Progress()
        self._meters: dict[str, Meter] = {}
        self._said: dict[tuple[str, str], object] = {}

    def show(self, works: dict[str, MachineWork]) -> None:
        lines = []
        for name, work in works.items():
            if self._is_new(name, "prompt", work.prompt) and work.prompt:
                self.note(work.prompt, name)
            for failure in work.failures:
                if self._is_new(name, failure, True) and not self._is_quiet:
                    self.note(failure, name)
            lines.append(safe_text(f"{name}: {self._meters.setdefault(name, Meter()).line(work, time.monotonic())}"))
            tenth = 10 * work.done_bytes // max(1, work.total_bytes)
            if not (self._is_quiet or sys.stderr.isatty()) and self._is_new(name, "step", (work.step, tenth)):
                click.echo(lines[-1], err=True)
        if sys.stderr.isatty() and not self._is_quiet:
            line = lines[0] if len(lines) == 1 else safe_text(_summary(list(works.values())))
            self._progress.show(line[: shutil.get_terminal_size().columns - _SECONDS_WIDTH])

    def note(self, text: str, label: str = "note") -> None:
        self.clear()
        note(text, label)

    def clear(self) -> None:
        self._progress.clear()

    def _is_new(self, name: str, topic: str, value: object) -> bool:
        old, self._said[name, topic] = self._said.get((name, topic)), value
        return old != value


def _summary(works: Sequence[MachineWork]) -> str:
    """Such as `2 writing the system (40%), 1 starting the installer`."""
    parts = []
    for step, count in Counter(work.step for work in works).most_common():
        done_bytes = sum(work.done_bytes for work in works if work.step == step)
        total_bytes = sum(work.total_bytes for work in works if work.step == step)
        parts.append(f"{count} {step}" + (f" ({done_bytes / total_bytes:.0%})" if total_bytes else ""))
    return ", ".join(parts)


def follow_all(session: Session, machines: Sequence[MachineDetails]) -> Iterator[MachineDetails]:
    """Each machine as soon as its task has ended or is held. Raises ClusterDown after OUTAGE_S_MAX without an answer."""
    display = _Display(is_quiet=session.as_json)
    try:
        while machines:
            running = {each.record.name: each.work for each in machines if each.work and not each.work.held}
            for each in machines:
                if each.record.name not in running:
                    display.clear()
                    yield each
            if running:
                display.show(running)
            machines = _poll(session, [each for each in machines if each.record.name in running], display)
    except KeyboardInterrupt:
        name = machines[0].record.name if len(machines) == 1 else "NAME"
        display.note(f"only the wait is interrupted; the task goes on, and {command_text('abort', name)} stops it")
        raise
    finally:
        display.clear()


def _poll(session: Session, machines: Sequence[MachineDetails], display: _Display) -> list[MachineDetails]:
    began_s, is_first = time.monotonic(), True
    while machines:
        threading.Event().wait(POLL_S)
        try:
            return [session.send(ShowMachine(each.record.id), typed=True) for each in machines]
        except ClusterDown as error:
            if time.monotonic() - began_s > OUTAGE_S_MAX:
                raise ClusterDown(f"{error}; the task goes on when a controller runs again") from None
            if is_first:
                display.note("no controller answers; waiting for one")
            is_first = False
    return []


def failure_text(details: MachineDetails) -> str:
    """Why a followed task did not succeed; empty if it did."""
    record = details.record
    if details.work and details.work.held:
        return f"machine {record.name}: task {details.work.task_id} is {details.work.held}"
    return record.fault and f"machine {record.name}: {record.fault}; see {command_text('log', record.name)}"


def follow(session: Session, details: MachineDetails) -> MachineDetails:
    """The machine after its task. Raises RingsteadError if that has failed or is held."""
    (ended,) = follow_all(session, [details])
    if failure := failure_text(ended):
        raise RingsteadError(failure)
    return ended


def finish(session: Session, details: MachineDetails, outcome: str) -> None:
    """Follow a task unless `--no-wait` is given, and print one line."""
    if session.wait or not details.work:
        say(session, follow(session, details), outcome)
    else:
        say(session, details, started_text(details))


def started_text(details: MachineDetails) -> str:
    return f"is {details.record.state.value}; {command_text('show', details.record.name, '--wait')} follows it"

"""Calls about the marks of tasks. They are not part of the report, which would be read twice for each stage of a task."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.marks import Change, MarkEntry
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class ReadMarks(Call[tuple[MarkEntry, ...]]):
    changes = False
    keeps_connection = True

    owner: str


@dataclass(frozen=True)
class WriteMarks(Call[tuple[MarkEntry, ...]]):
    """Change them durably. Answers with the new entries."""

    changes = False
    keeps_connection = True

    owner: str
    change: Change

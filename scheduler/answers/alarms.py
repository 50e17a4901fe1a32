"""Answers about alarms."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from scheduler.records.applications.alarms import AlarmRecord


@dataclass(frozen=True, slots=True)
class AlarmDetails:
    """An alarm as its caller may see it.

    actions     URLs by the name of their setting; readers get them without secrets
    condition   its rule in words
    now         from `ShowAlarm`: what its rule finds at present
    """

    record: AlarmRecord
    actions: Mapping[str, tuple[str, ...]]
    condition: str
    now: str = ""

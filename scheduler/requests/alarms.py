"""Requests about alarms. `scheduler.alarms.settings` describes their `settings`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any

from scheduler.requests.base import AnswerJson, InProject, Request

if TYPE_CHECKING:
    from scheduler.answers.alarms import AlarmDetails
    from scheduler.answers.as_json.alarms import AlarmEventJson, AlarmJson, AlarmRecordJson
    from scheduler.records.applications.alarms import AlarmHistoryRecord, AlarmRecord


class CreateAlarm(InProject["AlarmRecord", AnswerJson["AlarmRecordJson"]], action="alarm.create"):
    """`state` is the one that it begins in, if not `insufficient data`."""

    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    state: str = ""
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class UpdateAlarm(InProject["AlarmRecord", AnswerJson["AlarmRecordJson"]], action="alarm.set"):
    """Change the settings that are given; None restores a default. Setting the `state` runs no action, as in Aodh."""

    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    state: str = ""
    new_name: str = ""
    any_name: bool = False


class CheckAlarmActions(Request[None], action="alarm.check", reads=True):
    """Refuse actions that the operator does not allow."""

    project: str
    urls: tuple[str, ...] = field(default=(), repr=False)


class ListAlarms(Request["tuple[AlarmDetails, ...]", AnswerJson["list[AlarmJson]"]], action="alarm.list"):
    """List all alarms, or those of a project."""

    project: str = ""
    id: str = ""


class ShowAlarm(Request["AlarmDetails", AnswerJson["AlarmJson"]], action="alarm.show"):
    """An alarm, with what its rule finds now."""

    name: str
    project: str = ""


class ListAlarmHistory(
    Request["tuple[AlarmHistoryRecord, ...]", AnswerJson["list[AlarmEventJson]"]], action="alarm.history-list"
):
    """An alarm's history, newest first."""

    name: str
    project: str = ""


class SearchServers(Request["tuple[Mapping[str, Any], ...]"], action="alarm.server-list"):
    """The servers that a group alarm with this query would watch, with the fields that a query can use."""

    project: str = ""
    query: str = "{}"


class DeleteAlarm(InProject["AlarmRecord"], action="alarm.delete"):
    """Remove an alarm with its history and its unsent messages."""

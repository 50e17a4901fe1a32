"""Alarms, their states and their history."""

from __future__ import annotations

import json
from typing import Final

from starlette.responses import Response

from ringstead.api.alarming.queries import body_query, filter_of, ordered, own_project, paged, url_terms
from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.cloud import references, searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.messages import short
from scheduler.alarms.filters import passing
from scheduler.alarms.settings import RULES, SETTINGS, settings_of
from scheduler.answers.alarms import AlarmDetails
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.applications.alarms import ACTION_LISTS, AlarmHistoryRecord, AlarmRecord
from scheduler.requests.alarms import CreateAlarm, DeleteAlarm, ListAlarmHistory, ListAlarms, UpdateAlarm
from scheduler.transactions.display_names import displayed

FOUND_ENTRIES_MAX: Final = 10_000
"""The answer to a search in the history of all alarms."""
_FILTERS: Final = ("alarm_id", "name", "type", "state", "severity", "enabled", "project_id", "user_id")
_FIELDS: Final = (*_FILTERS, "description", "repeat_actions", "state_reason", "timestamp", "state_timestamp")
_ENTRY_FIELDS: Final = (
    *("alarm_id", "event_id", "type", "detail", "severity"),
    *("project_id", "on_behalf_of", "user_id", "timestamp"),
)
_READ_ONLY: Final = ("alarm_id", "user_id", "state_reason", "timestamp", "state_timestamp", "evaluate_timestamp")
"""Clients send back what they have read."""

routes = Routes("/v2")


def _view(details: AlarmDetails) -> Json:
    """Return an alarm as Aodh's API shows it."""
    alarm = details.record
    settings = settings_of(alarm, details.actions)
    return {
        "alarm_id": alarm.id,
        "name": displayed(alarm),
        f"{alarm.type}_rule": settings.pop("rule"),
        **settings,
        "project_id": alarm.project,
        "user_id": alarm.creator,
        "state": alarm.state,
        "state_reason": alarm.reason,
        "state_timestamp": time_us(alarm.state_s),
        "timestamp": time_us(alarm.updated_s),
    }


async def _find(call: Call, alarm_id: str = "") -> AlarmDetails:
    """Return the alarm with this id, by default the one in the call's path. Raises ApiError 404."""
    alarm_id = alarm_id or call.path("alarm")
    found = await call.ask(ListAlarms(searched_project(call), alarm_id))
    if not found:
        raise ApiError(404, f"Alarm {short(alarm_id)} not found")
    return found[0]


async def _views(call: Call, project: str) -> list[Json]:
    """Return a project's alarms as Aodh's API shows them, the most recently changed first."""
    alarms = await call.ask(ListAlarms(project))
    return [_view(each) for each in sorted(alarms, key=lambda each: -each.record.updated_s)]


def _settings(body: Fields) -> Json:
    """Return all settings from the body of a POST or PUT. What it leaves out is None, and so gets its default.

    Raises ApiError for an unknown type or key, and for an empty name.
    """
    rule_key = f"{body.choice('type', tuple(RULES))}_rule"
    setting_keys = SETTINGS.keys() - {"rule"}
    body.only("name", "state", "project_id", rule_key, *setting_keys, *_READ_ONLY)
    if not body.text("name"):
        raise body.wrong("name", "must not be empty")
    settings = {key: body.values.get(key) for key in SETTINGS}
    settings["rule"] = body.part(rule_key).values
    return settings


@routes.get("/alarms", Rule.READER)
async def list_alarms(call: Call) -> Response:
    """List the alarms that match the URL's `q.` terms. An administrator gets those of all projects, unless told not to."""
    terms = url_terms(call)
    project = searched_project(call)
    for field, comparison, value in terms:
        if field in ("all_projects", "project_id") and comparison != "eq":
            raise ApiError(400, f"{field} can only be compared with eq")
        if field == "project_id":
            own_project(call, value)
        elif field == "all_projects" and not Fields({field: value}).flag(field):
            project = call.project
        elif field == "all_projects" and not call.admin:
            raise ApiError(403, "all_projects needs the role admin")
    wanted = filter_of([term for term in terms if term.field != "all_projects"], _FILTERS)
    found = await passing(wanted, await _views(call, project))
    return paged(call, found, _FIELDS, "alarm_id")


@routes.post("/query/alarms", Rule.READER)
async def query_alarms(call: Call) -> Response:
    """List the alarms that match the filter in the body, in its order and up to its limit."""
    wanted, order, limit = await body_query(call, _FIELDS)
    found = await passing(wanted, await _views(call, searched_project(call)))
    return json_response(ordered(found, order, _FIELDS)[:limit])


@routes.post("/alarms", Rule.MEMBER, 201)
async def create_alarm(call: Call) -> Response:
    body = await call.body()
    project = own_project(call, body.text("project_id", call.project))
    if body.text("user_id", "") not in ("", call.user.full_name):
        raise body.wrong("user_id", "must be your own; leave it out")
    with references():
        request = CreateAlarm(body.text("name"), project, _settings(body), body.text("state", ""), any_name=True)
        alarm = await call.ask(request)
    location = f"{call.url}/alarming/v2/alarms/{alarm.id}"
    details = await _find(call, alarm.id)
    return json_response(_view(details), 201, {"location": location})


@routes.get("/alarms/{alarm}", Rule.READER)
async def show_alarm(call: Call) -> Json:
    return _view(await _find(call))


@routes.put("/alarms/{alarm}", Rule.MEMBER)
async def update_alarm(call: Call) -> Json:
    """Replace all of an alarm's settings with those in the body, and return the alarm."""
    alarm = (await _find(call)).record
    body = await call.body()
    for name, value in (("project_id", alarm.project), ("user_id", alarm.creator)):
        if body.text(name, value) != value:
            raise body.wrong(name, "can't be changed")
    state = body.text("state", "")
    name = body.text("name")
    with references():
        await call.ask(UpdateAlarm(alarm.id, alarm.project, _settings(body), state, name, any_name=True))
    return _view(await _find(call))


@routes.delete("/alarms/{alarm}", Rule.MEMBER, 204)
async def delete_alarm(call: Call) -> None:
    alarm = (await _find(call)).record
    await call.ask(DeleteAlarm(alarm.id, alarm.project))


@routes.get("/alarms/{alarm}/state", Rule.READER)
async def show_state(call: Call) -> Response:
    return json_response((await _find(call)).record.state)


@routes.put("/alarms/{alarm}/state", Rule.MEMBER)
async def set_state(call: Call) -> Response:
    """Set the state that the body gives as a bare JSON string, and return it. No action runs."""
    alarm = (await _find(call)).record
    state = Fields({"state": await call.json()}).choice("state", tuple(ACTION_LISTS))
    changed = await call.ask(UpdateAlarm(alarm.id, alarm.project, state=state))
    return json_response(changed.state)


async def _history(call: Call, alarm: AlarmRecord) -> list[Json]:
    """Return an alarm's history as Aodh's API shows it, newest first."""
    return [
        {
            "alarm_id": alarm.id,
            "event_id": entry.id,
            "type": entry.type,
            "detail": _detail_text(entry),
            "severity": alarm.severity,
            "project_id": alarm.project,
            "on_behalf_of": alarm.project,
            "user_id": entry.user or None,
            "timestamp": time_us(entry.time_s),
        }
        for entry in await call.ask(ListAlarmHistory(alarm.id, alarm.project))
    ]


def _detail_text(entry: AlarmHistoryRecord) -> str:
    """Return an entry's details as JSON text, with the results of its actions if it has any."""
    detail = dict(entry.detail)
    if entry.results:
        detail["actions"] = [{"action": url, "result": result} for url, result in entry.results]
    return json.dumps(detail, ensure_ascii=False)


@routes.get("/alarms/{alarm}/history", Rule.READER)
async def show_history(call: Call) -> Response:
    """List the entries of one alarm's history that match the URL's `q.` terms."""
    alarm = (await _find(call)).record
    entries = await _history(call, alarm)
    wanted = filter_of(url_terms(call), _ENTRY_FIELDS)
    return paged(call, await passing(wanted, entries), _ENTRY_FIELDS, "event_id")


@routes.post("/query/alarms/history", Rule.READER)
async def query_history(call: Call) -> Response:
    """Search the histories of all visible alarms with the filter in the body. By default the newest entry comes first.

    It reads one alarm at a time, so that neither the database nor the memory is tied up.
    """
    wanted, order, limit = await body_query(call, _ENTRY_FIELDS)
    order = order or [("timestamp", "desc")]
    found: list[Json] = []
    for each in await call.ask(ListAlarms(searched_project(call))):
        try:
            found += await passing(wanted, await _history(call, each.record))
        except ServiceError as error:
            if error.kind is not ErrorKind.NOT_FOUND:
                raise
        if limit and len(found) > 2 * limit:
            found = ordered(found, order, _ENTRY_FIELDS)[:limit]
        answer_count = min(len(found), limit) if limit else len(found)
        if answer_count > FOUND_ENTRIES_MAX:
            raise ApiError(400, f"more than {FOUND_ENTRIES_MAX} entries match; narrow the filter, or set a lower limit")
    return json_response(ordered(found, order, _ENTRY_FIELDS)[:limit])

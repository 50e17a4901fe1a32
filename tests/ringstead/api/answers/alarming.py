"""Aodh's API, and Gnocchi's search for instances."""

import json
import re

from ringstead.api.alarming.api import API
from tests.ringstead.api.answers.shapes import URL, UUID
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}")
ERROR = {"error_message": {"faultcode": str, "faultstring": str, "debuginfo": None}}
ALARM = {
    "alarm_id": UUID,
    "event_rule": {"event_type": str, "query": list},
    **dict.fromkeys(("name", "type", "description", "severity", "state", "state_reason", "project_id", "user_id"), str),
    **dict.fromkeys(("alarm_actions", "ok_actions", "insufficient_data_actions", "time_constraints"), list),
    **dict.fromkeys(("enabled", "repeat_actions"), bool),
    **dict.fromkeys(("timestamp", "state_timestamp"), TIME),
}
CHANGE = {
    **dict.fromkeys(("alarm_id", "event_id", "type", "detail", "severity", "project_id", "on_behalf_of"), str),
    "user_id": str | None,
    "timestamp": TIME,
}
QUOTAS = {"project_id": str, "quotas": [{"resource": "alarms", "limit": int}]}
ANSWERS = {
    "GET /": Answer(200, {"versions": {"values": list}}),
    "GET /v2/capabilities": Answer(200, {"api": dict, "alarm_storage": dict}),
    "GET /v2/quotas": Answer(200, QUOTAS),
    "POST /v2/quotas": Answer(201, QUOTAS),
    "POST /v1/search/resource/instance": Answer(200, list),
    "POST /v2/query/alarms": Answer(200, [ALARM]),
    "POST /v2/query/alarms/history": Answer(200, [CHANGE]),
    "POST /v2/alarms": Answer(201, ALARM, {"location": URL}),
    "GET /v2/alarms": Answer(200, [ALARM]),
    "GET /v2/alarms/{alarm}": Answer(200, ALARM),
    "PUT /v2/alarms/{alarm}": Answer(200, ALARM),
    "GET /v2/alarms/{alarm}/state": Answer(200, "ok"),
    "PUT /v2/alarms/{alarm}/state": Answer(200, "ok"),
    "GET /v2/alarms/{alarm}/history": Answer(200, [CHANGE]),
    "DELETE /v2/alarms/{alarm}": Answer(204),
}


async def tour(t: Tour) -> None:
    made = await t.call("POST /v2/alarms", {"name": "one", "type": "event", "event_rule": {}})
    t.ids["alarm"] = made["alarm_id"]
    await t.call("PUT /v2/alarms/{alarm}", made | {"name": "two"})
    await t.call("PUT /v2/alarms/{alarm}/state", "ok")
    assert (await t.call("GET /v2/quotas"))["quotas"][0]["limit"] == 2000
    await t.call("POST /v2/quotas", {"project_id": "demo", "quotas": [{"resource": "alarms", "limit": 1}]}, admin=True)
    assert (await t.alice.post("/alarming/v2/alarms", json=made)).status_code == 403
    await t.call("POST /v1/search/resource/instance", {"=": {"server_group": "web"}})
    assert await t.call("POST /v2/query/alarms", {"filter": json.dumps({"=": {"name": "two"}})})
    since = json.dumps({">=": {"timestamp": made["timestamp"] + "Z"}})
    found = await t.call("POST /v2/query/alarms/history", {"filter": since, "orderby": '[{"type": "ASC"}]', "limit": 1})
    assert [each["type"] for each in found] == ["creation"]
    stranger = await t.api.user("other", "eve")
    for path in ("alarms", "alarms/history"):
        assert (await stranger.post(f"/alarming/v2/query/{path}", json={})).json() == []
    for route in ANSWERS:
        if not route.startswith("P"):
            await t.call(route)


REFERENCE = Reference(API, ANSWERS, tour, ERROR)

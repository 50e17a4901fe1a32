"""Aodh's two ways to filter and order a list: `q.field` and `sort` in the URL, and a filter in the body.

A list without `limit` is complete, because Aodh's answers have no link to a next page.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC
from functools import partial
from typing import Any

import orjson
from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import SORT_KEYS_MAX
from ringstead_common.messages import short
from scheduler.alarms.event_types import parse_time
from scheduler.alarms.filters import CHARACTERS_MAX, Filter, parse_filter
from scheduler.records.applications.alarms import SEVERITIES

Term = tuple[str, str, str]
"""A field, a comparison and a value."""
Order = list[tuple[str, str]]


def own_project(call: Call, project: str) -> str:
    """Aodh answers 401 to a member who names another project."""
    if project != call.project and not call.admin:
        raise ApiError(401, f"Not Authorized to access project {short(project)}")
    return project


def url_terms(call: Call) -> list[Term]:
    call.query.only("q.field", "q.op", "q.value", "q.type", "sort", "limit", "marker")
    fields, comparisons, values = (call.request.query_params.getlist(f"q.{each}") for each in ("field", "op", "value"))
    if len(fields) != len(values) or len(comparisons) not in (0, len(fields)):
        raise ApiError(400, "each q.field needs its q.value, and its q.op if any has one")
    names = [f"{each}_id" if each in ("project", "user") else each for each in fields]
    return list(zip(names, [each or "eq" for each in comparisons or [""] * len(fields)], values, strict=True))


def filter_of(terms: Sequence[Term], fields: tuple[str, ...]) -> Filter:
    parts = [{comparison: {field: value}} for field, comparison, value in terms]
    return parse_filter(json.dumps({"and": parts} if parts else {}), fields, _as_shown)


def _as_shown(field: str, value: Any) -> Any:
    """A value in the form that answers have. Times in that form compare as text."""
    if field in ("enabled", "repeat_actions"):
        return Fields({field: value}).flag(field)
    if not field.endswith("timestamp"):
        return value
    try:
        return parse_time(str(value)).astimezone(UTC).replace(tzinfo=None).isoformat(timespec="microseconds")
    except (ValueError, OverflowError):
        raise ApiError(400, f"{field} must be a time like 2026-12-17T08:00:00") from None


def paged(call: Call, items: list[Json], fields: tuple[str, ...], key: str) -> Response:
    """The items as `sort`, `marker` and `limit` in the URL want them."""
    sorts = (each.partition(":") for each in call.request.query_params.getlist("sort"))
    items = ordered(items, [(field, direction or "asc") for field, _, direction in sorts], fields)
    if marker := call.query.text("marker", ""):
        if marker not in (ids := [each[key] for each in items]):
            raise ApiError(400, f"marker {marker!r} is not in this list; start again without it")
        items = items[ids.index(marker) + 1 :]
    return json_response(items[: call.query.integer("limit", 0, minimum=1) or None])


def ordered(items: list[Json], order: Order, fields: tuple[str, ...]) -> list[Json]:
    if len(order) > SORT_KEYS_MAX or any(f not in fields or way.lower() not in ("asc", "desc") for f, way in order):
        raise ApiError(400, f"a list is sorted asc or desc, by at most {SORT_KEYS_MAX} of {', '.join(fields)}")
    for field, direction in reversed(order):
        items = sorted(items, key=partial(_rank, field), reverse=direction.lower() == "desc")
    return items


def _rank(field: str, item: Json) -> str:
    return str(SEVERITIES.index(item[field]) if field == "severity" else item.get(field) or "")


async def body_query(call: Call, fields: tuple[str, ...]) -> tuple[Filter, Order, int | None]:
    """The filter, order and limit in the request's body."""
    body = (await call.body()).only("filter", "orderby", "limit")
    try:
        entries = orjson.loads(body.text("orderby", "") or "[]")
        order = [(field, str(direction)) for entry in entries for field, direction in entry.items()]
    except (ValueError, TypeError, AttributeError):
        raise body.wrong("orderby", 'must be JSON text like [{"timestamp": "desc"}]') from None
    wanted = parse_filter(body.text("filter", "", chars_max=CHARACTERS_MAX), fields, _as_shown)
    return wanted, order, body.integer("limit", 0, minimum=1) or None

"""Aodh's two ways to filter and order a list: `q.field` and `sort` in the URL, and a filter in the body.

A list without `limit` is complete, because Aodh's answers have no link to a next page.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC
from functools import partial
from typing import Any, NamedTuple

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

Order = list[tuple[str, str]]
"""Fields with `asc` or `desc`, the most significant first."""


class Term(NamedTuple):
    """One `q.field` of a URL, with its `q.op` and `q.value`."""

    field: str
    comparison: str
    value: str


def own_project(call: Call, project: str) -> str:
    """Return the project if it is the caller's, or the caller is an administrator. Else raise ApiError 401, as Aodh does."""
    if project != call.project and not call.admin:
        raise ApiError(401, f"Not Authorized to access project {short(project)}")
    return project


def url_terms(call: Call) -> list[Term]:
    """Return the terms that the URL gives in `q.field`, `q.op` and `q.value`. Raises ApiError 400.

    The comparison is `eq` by default. The fields `project` and `user` stand for `project_id` and `user_id`.
    """
    call.query.only("q.field", "q.op", "q.value", "q.type", "sort", "limit", "marker")
    parameters = call.request.query_params
    fields = parameters.getlist("q.field")
    comparisons = parameters.getlist("q.op") or [""] * len(fields)
    values = parameters.getlist("q.value")
    if not len(fields) == len(comparisons) == len(values):
        raise ApiError(400, "each q.field needs its q.value, and its q.op if any has one")
    terms = []
    for field, comparison, value in zip(fields, comparisons, values, strict=True):
        name = f"{field}_id" if field in ("project", "user") else field
        terms.append(Term(name, comparison or "eq", value))
    return terms


def filter_of(terms: Sequence[Term], fields: tuple[str, ...]) -> Filter:
    """Return a filter for the items that meet all terms. A term may use only these fields."""
    parts = [{comparison: {field: value}} for field, comparison, value in terms]
    return parse_filter(json.dumps({"and": parts} if parts else {}), fields, _as_shown)


def _as_shown(field: str, value: Any) -> Any:
    """Convert a filter's value into the form that this field has in answers. Times in that form compare as text."""
    if field in ("enabled", "repeat_actions"):
        return Fields({field: value}).flag(field)
    if not field.endswith("timestamp"):
        return value
    try:
        in_utc = parse_time(str(value)).astimezone(UTC)
        return in_utc.replace(tzinfo=None).isoformat(timespec="microseconds")
    except (ValueError, OverflowError):
        raise ApiError(400, f"{field} must be a time like 2026-12-17T08:00:00") from None


def paged(call: Call, items: list[Json], fields: tuple[str, ...], key: str) -> Response:
    """Answer with the items as `sort`, `marker` and `limit` in the URL want them. The marker is a value of `key`."""
    order = []
    for sort in call.request.query_params.getlist("sort"):
        field, _, direction = sort.partition(":")
        order.append((field, direction or "asc"))
    items = ordered(items, order, fields)
    marker = call.query.text("marker", "")
    if marker:
        ids = [item[key] for item in items]
        if marker not in ids:
            raise ApiError(400, f"marker {marker!r} is not in this list; start again without it")
        items = items[ids.index(marker) + 1 :]
    limit = call.query.integer("limit", 0, minimum=1) or None
    return json_response(items[:limit])


def ordered(items: list[Json], order: Order, fields: tuple[str, ...]) -> list[Json]:
    """Return the items in this order, which may use only `fields`. Raises ApiError 400."""
    is_known = all(field in fields and direction.lower() in ("asc", "desc") for field, direction in order)
    if len(order) > SORT_KEYS_MAX or not is_known:
        raise ApiError(400, f"a list is sorted asc or desc, by at most {SORT_KEYS_MAX} of {', '.join(fields)}")
    for field, direction in reversed(order):
        items = sorted(items, key=partial(_rank, field), reverse=direction.lower() == "desc")
    return items


def _rank(field: str, item: Json) -> str:
    """Return the text by which an item is sorted on this field. Severities go from low to critical."""
    if field == "severity":
        return str(SEVERITIES.index(item[field]))
    return str(item.get(field) or "")


async def body_query(call: Call, fields: tuple[str, ...]) -> tuple[Filter, Order, int | None]:
    """Return the filter, order and limit in the request's body. They may use only `fields`. The limit may be None."""
    body = (await call.body()).only("filter", "orderby", "limit")
    try:
        entries = orjson.loads(body.text("orderby", "") or "[]")
        order = [(field, str(direction)) for entry in entries for field, direction in entry.items()]
    except (ValueError, TypeError, AttributeError):
        raise body.wrong("orderby", 'must be JSON text like [{"timestamp": "desc"}]') from None
    wanted = parse_filter(body.text("filter", "", chars_max=CHARACTERS_MAX), fields, _as_shown)
    return wanted, order, body.integer("limit", 0, minimum=1) or None

"""Filters, order and pages of the lists that the OpenStack APIs return.

They work on the items as clients see them, so a list can be filtered and sorted by any field that it shows.

Invariant: following `next` from the first page gives every item once, if the list does not change meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError

T = TypeVar("T")

PAGE_ITEMS_MAX: Final = 1000
SORT_KEYS_MAX: Final = 16
_TRUTHS: Final = {"true": True, "1": True, "false": False, "0": False}


class Page(NamedTuple):
    """`next` is the path and query of the page after it; empty for the last one."""

    items: list[Json]
    next: str


def filtered(call: Call, items: Iterable[Json], *names: str) -> list[Json]:
    """The items whose fields of these names equal what the query gives. A repeated parameter means any of its values."""
    for name in names:
        if wanted := set(call.request.query_params.getlist(name)):
            truths = {_TRUTHS.get(text.lower()) for text in wanted}
            items = [item for item in items if _matches(item.get(name), wanted, truths)]
    return list(items)


def _matches(value: object, wanted: set[str], truths: set[bool | None]) -> bool:
    if isinstance(value, list):
        return any(_matches(each, wanted, truths) for each in value)
    if isinstance(value, bool):
        return value in truths
    return ("" if value is None else str(value)) in wanted


def ordered(
    call: Call,
    items: list[Json],
    direction: str = "asc",
    aliases: Mapping[str, str | Callable[[Json], object]] | None = None,
) -> list[Json]:
    """Sort the items by `sort=name:asc,…`, or by `sort_key` and `sort_dir`. Ties keep the order that they came in.

    `direction` is the API's default. For a sort key that is not a field's name, `aliases` has the field or a function.
    """
    query = call.request.query_params
    keys, directions = query.getlist("sort_key"), query.getlist("sort_dir")
    order = list(zip(keys, directions + (directions[:1] or [direction]) * len(keys), strict=False))
    for entry in filter(None, query.get("sort", "").split(",")):
        key, _, way = entry.partition(":")
        order.append((key.strip(), way.strip() or direction))
    if len(order) > SORT_KEYS_MAX:
        raise ApiError(400, f"a list can be sorted by at most {SORT_KEYS_MAX} keys")
    for key, way in reversed(order):
        name = (aliases or {}).get(key, key)
        if way.lower() not in ("asc", "desc"):
            raise ApiError(400, f"the sort direction {way!r} is neither asc nor desc")
        if items and isinstance(name, str) and not any(name in item for item in items):
            raise ApiError(400, f"this list can't be sorted by {key!r}")
        items = _sorted_by(items, name, reverse=way.lower() == "desc")
    return items


def _sorted_by(items: list[Json], field: str | Callable[[Json], object], *, reverse: bool) -> list[Json]:
    def rank(item: Json) -> tuple[bool, float, str]:
        value = item.get(field) if isinstance(field, str) else field(item)
        return (True, value, "") if isinstance(value, int | float) else (value is not None, 0, str(value))

    return sorted(items, key=rank, reverse=reverse)


def page(call: Call, items: list[Json], key: str = "id") -> Page:
    """The items after `marker` and `offset`, at most `limit`."""
    return Page(*_page_of(call, items, lambda item: str(item[key])))


def _page_of(call: Call, items: Sequence[T], id_of: Callable[[T], str]) -> tuple[list[T], str]:
    start = call.query.integer("offset", 0)
    if marker := call.query.text("marker", ""):
        place = next((index for index, item in enumerate(items) if id_of(item) == marker), None)
        if place is None:
            raise ApiError(400, f"marker {marker!r} is not in this list; start again without it")
        start += place + 1
    end = start + min(call.query.integer("limit", 0) or PAGE_ITEMS_MAX, PAGE_ITEMS_MAX)
    if end >= len(items):
        return list(items[start:]), ""
    url = call.request.url.remove_query_params("offset").include_query_params(marker=id_of(items[end - 1]))
    return list(items[start:end]), f"{url.path}?{url.query}"


def listing(call: Call, name: str, items: list[Json], key: str = "id") -> Json:
    return listing_of(call, name, items, lambda item: str(item[key]), list)


def listing_of(
    call: Call, name: str, things: Sequence[T], id_of: Callable[[T], str], views: Callable[[list[T]], Sequence[object]]
) -> Json:
    """`listing` for things that are in order already. Only those of the page are rendered."""
    found, following = _page_of(call, things, id_of)
    links = {f"{name}_links": [{"rel": "next", "href": call.url + following}]} if following else {}
    return {name: views(found), **links}

"""Filters, order and pages as Heat has them.

They differ from `ringstead.api.core.lists`: filters name fields that the answer does not show, and a list without
`limit` is whole, because python-heatclient follows no link to a next page.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Final, TypeVar

from ringstead.api.core.call import Call
from ringstead.api.core.errors import ApiError
from scheduler.answers.stacks import StackSummary
from scheduler.records.applications.stacks import StackEventRecord

T = TypeVar("T")
Listed = TypeVar("Listed", StackSummary, StackEventRecord)
PAGING: Final = ("limit", "marker", "sort_keys", "sort_dir")


def matching(call: Call, items: Iterable[T], filters: Mapping[str, str]) -> list[T]:
    """Return the items that pass the query's filters. A repeated parameter means any of its values.

    `filters` has, for each parameter, the attributes of which one must equal it, with spaces between them.
    """
    for name, attributes in filters.items():
        wanted = set(call.request.query_params.getlist(name))
        if wanted:
            items = [item for item in items if any(getattr(item, each) in wanted for each in attributes.split())]
    return list(items)


def is_descending(call: Call) -> bool:
    """Tell whether the query wants descending order. Without any order in the query it does, so the newest comes first."""
    default = "asc" if "sort_keys" in call.query else "desc"
    return call.query.choice("sort_dir", ("asc", "desc"), default) == "desc"


def sorted_by(call: Call, items: list[Listed], keys: Mapping[str, str]) -> list[Listed]:
    """Return the items in the order of the query's `sort_keys` and `sort_dir`. Raises ApiError for an unknown key.

    `keys` has the attribute of each sort key. Its first is the default, and breaks ties.
    """
    default = next(iter(keys))
    wanted = dict.fromkeys([*call.request.query_params.getlist("sort_keys"), default])
    if not wanted.keys() <= keys.keys():
        raise ApiError(400, f"sort_keys must be among {', '.join(keys)}")
    attributes = [keys[key] for key in wanted]
    return sorted(items, key=attrgetter(*attributes, "id"), reverse=is_descending(call))


def after_marker(call: Call, items: list[Listed]) -> list[Listed]:
    """Return the items after the query's `marker`, or all without one. Raises ApiError if it is not among them."""
    marker = call.query.text("marker", "")
    if not marker:
        return items
    ids = [item.id for item in items]
    if marker not in ids:
        raise ApiError(400, f"marker {marker!r} is not in this list; start again without it")
    return items[ids.index(marker) + 1 :]


def limited(call: Call, items: list[Listed]) -> tuple[list[Listed], str]:
    """Return at most the query's `limit` of items, and the URL of the next page; that is empty if there is none."""
    limit = call.query.integer("limit", 0)
    if not 0 < limit < len(items):
        return items, ""
    url = call.request.url.include_query_params(marker=items[limit - 1].id)
    return items[:limit], f"{call.url}{url.path}?{url.query}"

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
    """`filters` has the attributes that each parameter may equal. A repeated parameter means any of its values."""
    for name, attributes in filters.items():
        if wanted := set(call.request.query_params.getlist(name)):
            items = [item for item in items if any(getattr(item, each) in wanted for each in attributes.split())]
    return list(items)


def is_descending(call: Call) -> bool:
    """Without any order in the query, the newest comes first."""
    return call.query.choice("sort_dir", ("asc", "desc"), "asc" if "sort_keys" in call.query else "desc") == "desc"


def sorted_by(call: Call, items: list[Listed], keys: Mapping[str, str]) -> list[Listed]:
    """`keys` has the attribute of each sort key. Its first is the default, and breaks ties."""
    wanted = dict.fromkeys([*call.request.query_params.getlist("sort_keys"), next(iter(keys))])
    if not wanted.keys() <= keys.keys():
        raise ApiError(400, f"sort_keys must be among {', '.join(keys)}")
    return sorted(items, key=attrgetter(*(keys[key] for key in wanted), "id"), reverse=is_descending(call))


def after_marker(call: Call, items: list[Listed]) -> list[Listed]:
    if marker := call.query.text("marker", ""):
        if marker not in (ids := [item.id for item in items]):
            raise ApiError(400, f"marker {marker!r} is not in this list; start again without it")
        items = items[ids.index(marker) + 1 :]
    return items


def limited(call: Call, items: list[Listed]) -> tuple[list[Listed], str]:
    """At most `limit` items, and the URL of the next page if there is one."""
    if not 0 < (limit := call.query.integer("limit", 0)) < len(items):
        return items, ""
    url = call.request.url.include_query_params(marker=items[limit - 1].id)
    return items[:limit], f"{call.url}{url.path}?{url.query}"

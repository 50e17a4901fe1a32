"""Neutron's lists: a filter for every field, tag filters, `fields`, and pages in both directions.

An unknown filter is refused. Ignoring it would give a script that cleans up more than it asked for. Where no item
is read, there is none to give, and any filter passes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, ordered, page
from ringstead_common.messages import short

SUBSTRINGS_MAX: Final = 16
"""Each is searched for in every address."""
_NO_FILTERS: Final = ("fields", "limit", "marker", "page_reverse", "sort_key", "sort_dir", "verbose")
_TAG_FILTERS: Final[Mapping[str, Callable[[set[str], set[str]], bool]]] = {
    "tags": lambda wanted, tags: wanted <= tags,
    "tags-any": lambda wanted, tags: bool(wanted & tags),
    "not-tags": lambda wanted, tags: not wanted <= tags,
    "not-tags-any": lambda wanted, tags: not wanted & tags,
}


def neutron_listing(call: Call, name: str, items: list[Json], *no_filters: str) -> Json:
    """One page of the items that match. `no_filters` are further parameters that the query may have."""
    items, backwards = ordered(call, _matching(call, items, no_filters)), call.query.flag("page_reverse", False)
    step = -1 if backwards else 1
    shown = page(call, items[::step]).items[::step]
    url, links = call.request.url.remove_query_params("page_reverse"), []
    for relation, end, more in (("next", -1, {}), ("previous", 0, {"page_reverse": "True"})):
        if shown and shown[end] is not items[end]:
            query = url.include_query_params(marker=shown[end]["id"], **more).query
            links.append({"rel": relation, "href": f"{call.url}{url.path}?{query}"})
    return {name: _selected(call, shown), **({f"{name}_links": links} if links else {})}


def selected(call: Call, item: Json) -> Json:
    """Return the item with just the fields that the query names, if it names any."""
    return _selected(call, [item])[0]


def _selected(call: Call, items: list[Json]) -> list[Json]:
    names = set(call.request.query_params.getlist("fields"))
    return [{name: value for name, value in item.items() if name in names} for item in items] if any(names) else items


def _matching(call: Call, items: list[Json], no_filters: tuple[str, ...]) -> list[Json]:
    query = call.request.query_params
    names = query.keys() - {*_NO_FILTERS, *no_filters}
    for name in names:
        if items and name not in (*_TAG_FILTERS, "changed_since") and not any(name in item for item in items):
            raise ApiError(400, f"this list can't be filtered by {short(name)!r}")
    for name in names:
        if name in _TAG_FILTERS:
            wanted = {tag for text in query.getlist(name) for tag in text.split(",")}
            items = [item for item in items if _TAG_FILTERS[name](wanted, {*item["tags"]})]
        elif name == "changed_since":
            since = _time(query[name])
            items = [item for item in items if (item.get("updated_at") or "") >= since]
        elif name == "fixed_ips":
            items = _with_address(items, query.getlist(name))
        elif items:  # an empty list accepts any number of names, and each would search the whole query
            items = filtered(call, items, name)
    return items


def _time(text: str) -> str:
    """Spell a time as items have it, so that texts can be compared."""
    try:
        moment = datetime.fromisoformat(text)
        return time_z(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp())
    except (ValueError, OverflowError, OSError):
        raise ApiError(400, "changed_since must be a time such as 2026-01-31T12:00:00Z") from None


def _with_address(ports: list[Json], terms: list[str]) -> list[Json]:
    wanted: dict[str, set[str]] = {}
    for key, _, value in (term.partition("=") for term in terms):
        if key not in ("ip_address", "ip_address_substr", "subnet_id"):
            raise ApiError(400, "fixed_ips must be ip_address=..., ip_address_substr=... or subnet_id=...")
        wanted.setdefault(key, set()).add(value)
    if len(wanted.get("ip_address_substr", ())) > SUBSTRINGS_MAX:
        raise ApiError(400, f"fixed_ips can have ip_address_substr at most {SUBSTRINGS_MAX} times")

    def matches(fixed: Json) -> bool:
        return all(
            fixed[key] in values if key in fixed else any(part in fixed["ip_address"] for part in values)
            for key, values in wanted.items()
        )

    return [port for port in ports if any(map(matches, port["fixed_ips"]))]

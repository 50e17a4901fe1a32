"""Filters and sort keys for lists of servers. An unknown filter is refused: scripts delete what a list returns.

Nova takes regular expressions for most texts. So do we, but a plain word must equal a zone, key or other identifier:
in Nova, `z1` also finds `z10`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from ringstead.api.compute.versions import at_least
from ringstead.api.compute.views import hostname_of, states_of
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    PAGING,
    zone_label,
)
from ringstead.api.core.fields import Fields
from ringstead.api.core.patterns import matching_texts
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.transactions.display_names import displayed

Test = Callable[[ServerSummary], bool]

_EQUAL: Final = {
    "uuid": "id",
    "user_id": "user_id",
    "key_name": "key_name",
    "status": "status",
    "availability_zone": "OS-EXT-AZ:availability_zone",
    "vm_state": "OS-EXT-STS:vm_state",
    "task_state": "OS-EXT-STS:task_state",
    "power_state": "OS-EXT-STS:power_state",
    "host": "OS-EXT-SRV-ATTR:host",
    "node": "OS-EXT-SRV-ATTR:host",
}
SORT_KEYS: Final = _EQUAL | {
    "display_name": "name",
    "created_at": "created",
    "launched_at": "created",
    "updated_at": "updated",
    "project_id": "tenant_id",
    "image_ref": "image",
    "access_ip_v4": "accessIPv4",
    "access_ip_v6": "accessIPv6",
    "terminated_at": "OS-SRV-USG:terminated_at",
}
_VALUES: Final[Mapping[str, Callable[[ServerSummary], object]]] = {
    "auto_disk_config": lambda server: server.record.auto_disk_config,
    "config_drive": lambda server: server.config_drive,
    "display_description": lambda server: server.record.description,
    "hostname": hostname_of,
    "instance_type_id": lambda server: server.flavor_id,
    "kernel_id": lambda server: "",
    "launch_index": lambda server: server.record.launch_index,
    "locked": lambda server: bool(server.record.locked_by),
    "locked_by": lambda server: server.record.locked_by,
    "progress": lambda server: int(server.progress * 100),
    "ramdisk_id": lambda server: "",
    "root_device_name": lambda server: server.traits.root_device,
}
"""Sort keys and filters whose values are missing from some answers, or have another form there."""
_TEXTS: Final[Mapping[str, Callable[[ServerSummary], Iterable[str]]]] = {
    "name": lambda server: [displayed(server.record)],
    "description": lambda server: [server.record.description],
    "hostname": lambda server: [hostname_of(server)],
    "access_ip_v4": lambda server: [server.record.access_ipv4],
    "access_ip_v6": lambda server: [server.record.access_ipv6],
    "ip": lambda server: [each.address for each in server.addresses if ":" not in each.address],
    "ip6": lambda server: [each.address for each in server.addresses if ":" in each.address],
}
_IDENTIFIERS: Final[Mapping[str, Callable[[ServerSummary], Iterable[str]]]] = {
    "availability_zone": lambda server: [zone_label(server.zone)],
    "key_name": lambda server: server.key_pairs[:1],
    "locked_by": lambda server: [server.record.locked_by],
    "node": lambda server: [server.host],
    "reservation_id": lambda server: [server.record.reservation_id],
    "root_device_name": lambda server: [server.traits.root_device],
}
_VIEW_FILTERS: Final = _EQUAL.keys() - _IDENTIFIERS.keys()
_WORD: Final = re.compile(r"[\w.@/~ -]*")
_STATUSES: Final = re.compile(
    "ACTIVE|BUILD|(SOFT_)?DELETED|ERROR|(HARD_)?REBOOT|MIGRATING|PASSWORD|PAUSED|REBUILD|RESCUE|(REVERT_|VERIFY_)?RESIZE"
    "|SHELVED(_OFFLOADED)?|SHUTOFF|SUSPENDED|UNKNOWN",
    re.IGNORECASE,
)
_NO_FILTERS: Final = frozenset({*PAGING, "all_tenants", "project_id", "tenant_id"})


async def matching(call: Call, servers: Sequence[ServerSummary]) -> Sequence[ServerSummary]:
    """The servers that pass the filters on their records."""
    if call.query.integer("limit", 1) == 0:  # unlike other lists, for which 0 is no limit
        servers = []
    for name in sorted(call.query.values.keys() - _NO_FILTERS - _VIEW_FILTERS - _TEXTS.keys() - _IDENTIFIERS.keys()):
        servers = list(filter(_test(call.query, name), servers))
    if "status" in call.query:
        wanted = _wanted_statuses(call)
        servers = [server for server in servers if states_of(server)[0] in wanted]
    for name, texts_of in {**_IDENTIFIERS, **_TEXTS}.items():
        if name == "node" and name in call.query and not call.admin:
            return []  # members see no hosts
        if name in call.query:
            wanted = set(call.request.query_params.getlist(name))
            if name in _TEXTS or not all(map(_WORD.fullmatch, wanted)):
                texts = (text for server in servers for text in texts_of(server))
                wanted = await matching_texts(call.query, name, texts, call.project)
            servers = [server for server in servers if not wanted.isdisjoint(texts_of(server))]
    return servers


def _wanted_statuses(call: Call) -> set[str]:
    texts = call.request.query_params.getlist("status")
    if at_least(call, 38) and not all(map(_STATUSES.fullmatch, texts)):
        raise call.query.wrong("status", "must be a status of a server, such as ACTIVE or SHUTOFF")
    return {text.upper() for text in texts}


def needs_views(call: Call) -> bool:
    """Whether the list is filtered or sorted by fields as clients see them."""
    return any(name in _VIEW_FILTERS or name.startswith("sort") for name in call.query.values if name != "status")


def matching_views(call: Call, views: list[Json]) -> list[Json]:
    """The servers that pass the filters on fields as clients see them."""
    query = call.request.query_params
    for name in _VIEW_FILTERS & query.keys():
        wanted = _wanted_statuses(call) if name == "status" else set(query.getlist(name))
        views = [view for view in views if str(view.get(_EQUAL[name])) in wanted]
    return views


def sort_keys(servers: Iterable[ServerSummary]) -> Mapping[str, str | Callable[[Json], object]]:
    """Nova's sort keys, as `ordered` takes them for the views of these servers."""
    by_id = {server.record.id: server for server in servers}

    def of_view(value: Callable[[ServerSummary], object]) -> Callable[[Json], object]:
        return lambda view: value(by_id[view["id"]])

    return {**SORT_KEYS, **{key: of_view(value) for key, value in _VALUES.items()}}


def _test(query: Fields, name: str) -> Test:
    text = query.text(name, chars_max=1024)
    match name:
        case "kernel_id" | "launch_index" | "progress" | "ramdisk_id":
            return lambda server: str(_VALUES[name](server)) == text
        case "image" | "image_ref":
            return lambda server: server.record.image_id == text
        case "flavor":
            return lambda server: server.flavor_id == text
        case "auto_disk_config" if text in ("AUTO", "MANUAL"):
            return lambda server: server.record.auto_disk_config == (text == "AUTO")
        case "auto_disk_config" | "config_drive" | "locked":
            return lambda server: _VALUES[name](server) == query.flag(name)
        case "tags" | "tags-any" | "not-tags" | "not-tags-any":
            tags, is_negated = set(text.split(",")), name.startswith("not")
            if name.endswith("any"):
                return lambda server: tags.isdisjoint(server.record.tags) == is_negated
            return lambda server: tags.issubset(server.record.tags) != is_negated
        case "changes-since" | "changes-before":
            first_s, last_s = period(query)
            return lambda server: first_s <= (server.record.updated_s or server.record.created_s) <= last_s
        case "deleted" if not query.flag(name):
            return lambda server: True
    raise query.wrong(name[:60], "is not supported as a filter")


def period(query: Fields) -> tuple[float, float]:
    """Return the times of `changes-since` and `changes-before`, in seconds since 1970."""

    def moment_s(name: str, default: str) -> float:
        try:
            moment = datetime.fromisoformat(query.text(name, default))
        except ValueError:
            raise query.wrong(name, "must be a time like 2026-12-17T08:00:00Z") from None
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()

    return moment_s("changes-since", "1970-01-01"), moment_s("changes-before", "9999-01-01")

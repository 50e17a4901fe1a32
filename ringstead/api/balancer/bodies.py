"""Octavia's request bodies as the service's values.

Each kind of part has a table from Octavia's field to the setting. In a table's field, null asks for the record's default.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from functools import cache, partial
from typing import Any, Final, cast

import trio

from ringstead.api.core.fields import Fields, read_each
from ringstead.api.network.collection import given_text
from scheduler.answers.neutron import OWNER
from scheduler.answers.octavia import (
    BALANCER_FIXED,
    COMMON,
    LISTENER,
    LISTENER_FIXED,
    MEMBER,
    MONITOR,
    POOL,
    POOL_FIXED,
    Table,
)
from scheduler.networks.balancers.wanted import (
    ListenerSettings,
    MemberSettings,
    MonitorSettings,
    NewListener,
    NewMember,
    NewMonitor,
    NewPool,
    PoolSettings,
    Settings,
)
from scheduler.records.network.balancers import Common, ListenerRecord, MemberPoolRecord, MemberRecord, MonitorRecord


def _headers(body: Fields, name: str) -> tuple[str, ...]:
    wanted = body.part(name)
    return tuple(header for header in wanted.values if wanted.flag(header))


def _written_headers(body: Fields) -> tuple[tuple[str, str], ...]:
    written = body.part("insert_headers", required=False).values
    names = Fields({"insert_headers": list(written)}).texts("insert_headers")
    return tuple((name, each if isinstance(each := written[name], str) else json.dumps(each)) for name in names)


def _http_version(body: Fields, name: str) -> str:
    return {"1": "1.0", "0": ""}.get(text := str(body.values[name])[:8], text)  # it is a JSON number


_READERS: Final[Mapping[object, Callable[[Fields, str], object]]] = {
    "connection_limit": partial(Fields.integer, minimum=-1),
    "insert_headers": _headers,
    "url_path": partial(Fields.text, chars_max=2048),
    "http_version": _http_version,
    bool: Fields.flag,
    int: Fields.integer,
    str: Fields.text,
    tuple: Fields.texts,
}
"""By Octavia's name, or else by the type of the record's default."""


def _read(body: Fields, name: str, default: object) -> object:
    return default if body.values[name] is None else _READERS.get(name, _READERS[type(default)])(body, name)


@cache
def _defaults(record: Any) -> Mapping[str, object]:
    return {each.name: each.default for each in fields(record)}


def _given(body: Fields, record: type[Common], table: Table, fixed: Mapping[str, object], *more: str) -> dict[str, Any]:
    """The settings that the body has. A field outside `table`, `fixed` and `more` is refused."""
    empty = (name for name in fixed if not body.values.get(name))
    body.only("name", *table, *more, *empty, **fixed)
    defaults = _defaults(cast("Any", record))
    return {"new_name": given_text(body, "name")} | {
        field: _read(body, name, defaults[field]) for name, field in table.items() if name in body
    }


def balancer_settings(body: Fields, *more: str) -> Settings:
    """`more` are the other fields that the body may have, as in the functions below."""
    return Settings(**_given(body, Common, COMMON, BALANCER_FIXED, "vip_sg_ids", *more))


def listener_settings(body: Fields, *more: str) -> ListenerSettings:
    """The settings in the body of an update."""
    references = ("default_pool_id", "default_tls_container_ref", "sni_container_refs")
    return ListenerSettings(
        **_given(body, ListenerRecord, LISTENER, LISTENER_FIXED, *references, *more),
        written_headers=_written_headers(body) or None,
        member_pool=given_text(body, "default_pool_id"),
        certificate=given_text(body, "default_tls_container_ref"),
        sni_certificates=body.texts("sni_container_refs") if "sni_container_refs" in body else None,
    )


async def new_listener(body: Fields, *more: str) -> NewListener:
    """A `default_pool` that has only a name refers to another pool of the request."""
    settings = listener_settings(body, "protocol", "protocol_port", "default_pool", *OWNER, *more)
    pool, inner = None, body.part("default_pool", required=False)
    if inner.values.keys() == {"name"}:
        settings = replace(settings, member_pool=inner.text("name"))
    elif inner.values:
        pool = await new_pool(inner)
    await trio.lowlevel.checkpoint()  # a request may have thousands
    return NewListener(_port(body), _word(body, "protocol"), pool, settings)


def pool_settings(body: Fields, *more: str) -> PoolSettings:
    """The settings in the body of an update."""
    settings = PoolSettings(**_given(body, MemberPoolRecord, POOL, POOL_FIXED, "session_persistence", *more))
    if "session_persistence" not in body:
        return settings
    inner = body.part("session_persistence", required=False).only("type", "cookie_name")
    return replace(settings, persistence=inner.text("type", ""), cookie=inner.text("cookie_name", ""))


async def new_pool(body: Fields, *more: str) -> NewPool:
    """A new pool with its members and monitor."""
    settings = pool_settings(body, "protocol", "members", "healthmonitor", *OWNER, *more)
    _word(body, "lb_algorithm")
    members = await read_each(new_member, body.parts("members"))
    monitor = body.part("healthmonitor", required=False)
    await trio.lowlevel.checkpoint()  # a request may have thousands
    return NewPool(_word(body, "protocol"), members, new_monitor(monitor) if monitor.values else None, settings)


def member_settings(body: Fields, *more: str) -> MemberSettings:
    """The settings in the body of an update."""
    return MemberSettings(**_given(body, MemberRecord, MEMBER, {"request_sriov": False}, *more))


def new_member(body: Fields) -> NewMember:
    """Read a member from a body.

    In a batch it may be one that exists, whose weight and switches Octavia then resets unless they are given.
    """
    settings = member_settings(body, "address", "protocol_port", "subnet_id", *OWNER)
    reset = _given(Fields(dict.fromkeys(("weight", "backup", "admin_state_up"))), MemberRecord, MEMBER, {})
    settings = replace(settings, **{name: value for name, value in reset.items() if getattr(settings, name) is None})
    return NewMember(_word(body, "address"), _port(body), subnet_id=body.text("subnet_id", ""), settings=settings)


def monitor_settings(body: Fields, *more: str) -> MonitorSettings:
    """The settings in the body of an update."""
    return MonitorSettings(**_given(body, MonitorRecord, MONITOR, {}, *more))


def new_monitor(body: Fields, *more: str) -> NewMonitor:
    """Octavia requires its three numbers."""
    for name in ("delay", "timeout", "max_retries"):
        body.integer(name)
    return NewMonitor(_word(body, "type"), monitor_settings(body, "type", *OWNER, *more))


def _word(body: Fields, name: str) -> str:
    """The service would take an empty text for "the usual one"."""
    if not (text := body.text(name)):
        raise body.wrong(name, "is required")
    return text


def _port(body: Fields) -> int:
    return body.integer("protocol_port", minimum=1, maximum=65535)

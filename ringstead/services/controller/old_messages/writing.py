"""A request as an old message, for a controller of an earlier release that still runs after an upgrade.

Problem: such a controller ignores fields that it doesn't know, so a careless translation would silently do something else.

Idea: an old message is its request's fields, flattened, with a few other names. It is used only if one of the readers in
`table.py` makes the same request from it again. A request that says more than an old message can has no translation.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, fields, is_dataclass
from enum import Enum
from typing import Any, Final

from ringstead.services.controller.old_messages.table import READERS
from scheduler.errors import RequestError
from scheduler.requests import backups, images, networks, routers, security_groups, servers, tasks
from scheduler.requests.base import Request


def _schedule_lists(request: Any) -> dict[str, Any]:
    return {name: [""] for name in ("servers", "volumes", "tags") if getattr(request.settings, name) == ()}


def _range(subnet: Any) -> dict[str, Any]:
    return {"range": [subnet.range_start, subnet.range_end]} if subnet else {}


_OTHER_NAMES: Final[Mapping[tuple[type[Request[Any]], ...], Callable[[Any], dict[str, Any]]]] = {
    (servers.SwitchServer,): lambda r: {"action": r.power.name},
    (tasks.WaitForTask, tasks.RunTask, tasks.DropTask): lambda r: {"task": r.task_id},
    (tasks.ListTasks,): lambda r: {"all": r.ended},
    (images.RegisterImage,): lambda r: {"object": r.object_name, "template": r.template and asdict(r.template)},
    (backups.RestoreNewServer, backups.RestoreIntoServer): lambda r: {"target": r.server},
    (backups.RestoreNewVolume, backups.RestoreIntoVolume): lambda r: {"target": r.volume, "disks": [r.disk]},
    (backups.CreateSchedule, backups.SetSchedule): _schedule_lists,
    (networks.CreateNetwork,): lambda r: _range(r.subnet),
    (networks.CreateSubnet,): lambda r: _range(r.wanted),
    (security_groups.AddRule,): lambda r: {
        "egress": r.wanted.direction.value == "egress",
        "remote": r.wanted.remote_cidr,
    },
    (routers.CreateFloatingIp, routers.AttachFloatingIp, routers.DetachFloatingIp, routers.DeleteFloatingIp): (
        lambda r: {"address": r.name}
    ),
}
"""What old messages call differently."""


def old_message(request: Request[Any]) -> tuple[str, dict[str, Any]] | None:
    """Return the operation and arguments that mean exactly this request, or None if there are none."""
    message = dict(_flattened(request))
    for classes, rename in _OTHER_NAMES.items():
        if isinstance(request, classes):
            message |= rename(request)
    without_sizes = {key: value for key, value in message.items() if value != 0 or not key.endswith("_bytes")}
    for arguments in (without_sizes, message):  # a size that may be left out must not be 0
        for operation, read in READERS.items():
            with suppress(KeyError, TypeError, ValueError, AttributeError, RequestError):  # another operation's reader
                if read(arguments) == request:
                    return operation, arguments
    return None


def _flattened(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the fields of a value and of the values in it. Its own come last, so that they win."""
    parts = {field.name: getattr(value, field.name) for field in fields(value)}
    for part in filter(is_dataclass, parts.values()):
        yield from _flattened(part)
    yield from ((name, _plain(part)) for name, part in parts.items() if not is_dataclass(part))


def _plain(value: Any) -> Any:
    if is_dataclass(value):
        return dict(_flattened(value))
    if isinstance(value, tuple | list):
        return [_plain(each) for each in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return value.value if isinstance(value, Enum) else value

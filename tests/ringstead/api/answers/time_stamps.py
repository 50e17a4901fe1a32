"""Finds time stamps that are null or empty where OpenStack gives one. The tours pass it every answer of every route.

Stamps are found by their names, so a new field or route is checked without being listed. None may be null, unless a rule
here says that OpenStack's is null too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

_STAMP = re.compile(r".*(_at|_time|timestamp|_date)|created|(.*_)?updated|last-update|expir(es|ation)|start|stop")
_CHANGE_STAMPS = ("updated_at", "updated_time")

Rule = Callable[[dict[str, Any]], bool]
"""Tells from the object that has a stamp whether OpenStack's may be null."""


def _always(item: dict[str, Any]) -> bool:
    return True


def _has_no_record(item: dict[str, Any]) -> bool:
    """Tell whether a resource in Heat's preview does not exist yet."""
    return "resource_identity" in item and not item["physical_resource_id"]


MAY_BE_NULL: Mapping[str, Mapping[str, Rule]] = {
    "balancer": {"updated_at": lambda item: item["provisioning_status"] == "PENDING_CREATE"},
    "baremetal": {
        "provision_updated_at": lambda item: item["provision_state"] in ("enroll", "available", None),
        "inspection_started_at": lambda item: not str(item["provision_state"]).startswith("inspect"),
        "inspection_finished_at": _always,  # until an inspection has succeeded
    },
    "compute": {
        "cpu_time": _always,  # a duration
        "deleted_at": lambda item: not item["deleted"],
        "ended_at": lambda item: item["state"] != "terminated",
        "finish_time": lambda item: item["result"] is None,
        "OS-SRV-USG:launched_at": lambda item: item["status"] in ("BUILD", "ERROR"),
        "OS-SRV-USG:terminated_at": lambda item: item["status"] != "DELETED",
        # Nova has none for Neutron's networks.
        "created_at": lambda item: "label" in item,
    },
    # Nothing expires unless that was asked for.
    "identity": dict.fromkeys(("password_expires_at", "membership_expires_at"), _always)
    | {"expires_at": lambda item: "issued_at" not in item},
    "keymanager": {"expiration": _always},
    "orchestration": {
        "creation_time": _has_no_record,
        "deletion_time": lambda item: item["stack_status"] != "DELETE_COMPLETE",
        "updated_time": lambda item: (
            _has_no_record(item) or item.get("stack_status", "").startswith(("CREATE", "INIT"))
        ),
    },
    "volume": {
        "attached_at": lambda item: item.get("status") in ("reserved", "attaching"),
        "detached_at": _always,  # an attachment is deleted when it is detached
    },
}
"""By API and field."""
NULL_UNTIL_CHANGED: Mapping[str, Rule] = {
    "baremetal": _always,
    "compute": lambda item: "deleted_at" in item,  # aggregates, key pairs and networks
}
"""By API: the objects whose stamp of the last change is null until there is one."""


@dataclass
class StampCheck:
    """Checks the answers of one API in the order in which they come."""

    api: str
    changed: set[str] = field(default_factory=set)
    """The objects that were in the answer to an update."""

    def problems(self, method: str, body: Any) -> Iterator[str]:
        """Yield one line for each stamp that is missing."""
        for where, item in _objects(body, "body"):
            if method in ("PUT", "PATCH"):
                self.changed.add(_identity(item))
            for name, value in item.items():
                if value in (None, "") and _STAMP.fullmatch(name) and not self._may_be_null(name, item):
                    yield f"{where}.{name} is {value!r}, and OpenStack gives a time"

    def _may_be_null(self, name: str, item: dict[str, Any]) -> bool:
        if name in _CHANGE_STAMPS and self.api in NULL_UNTIL_CHANGED:
            return NULL_UNTIL_CHANGED[self.api](item) and _identity(item) not in self.changed
        rule = MAY_BE_NULL.get(self.api, {}).get(name)
        return rule is not None and rule(item)


def _identity(item: dict[str, Any]) -> str:
    """Identify an object. Aggregates and key pairs have small numbers as ids, so the time of creation is part of it."""
    return f"{item.get('uuid') or item.get('id')} {item.get('created_at')}"


def _objects(value: Any, where: str) -> Iterator[tuple[str, dict[str, Any]]]:
    if isinstance(value, dict):
        yield where, value
        for name, inner in value.items():
            yield from _objects(inner, f"{where}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from _objects(inner, f"{where}[]")

"""The cloud's events, under the names of OpenStack's notifications, and the rules that match them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from scheduler.alarms.filters import compare
from scheduler.records.applications.alarms import AlarmRule

_OF_SERVERS: Final = {
    "create": ("build", "restore-new"),
    "delete": ("delete",),
    "power_on": ("start", "restart"),
    "power_off": ("shut down", "cut"),
    "reboot": ("reboot", "reset"),
    "live_migration": ("migrate",),
    "evacuate": ("evacuate", "failover"),
    "snapshot": ("snapshot", "capture"),
    "restore": ("restore", "revert"),
    "interface_attach": ("nic-add",),
    "interface_detach": ("nic-remove",),
    **{each: (each,) for each in ("pause", "unpause", "suspend", "resume", "shelve", "unshelve")},
    **{each: (each,) for each in ("resize", "rebuild", "rescue", "unrescue")},
}
OPERATIONS: Final = {
    **{work: f"compute.instance.{name}" for name, works in _OF_SERVERS.items() for work in works},
    "volume-create": "volume.create",
    "volume-delete": "volume.delete",
    "attach": "volume.attach",
    "detach": "volume.detach",
    "extend": "volume.resize",
    "volume-snapshot": "snapshot.create",
    "backup": "backup.create",
    "backup-verify": "backup.verify",
    "backup-test": "backup.test",
}
"""By a task's kind, or by the action of a task `power`."""
STATE_CHANGE: Final = "compute.instance.update"
IMAGE_CHANGE: Final = "image.update"
_PHASES: Final = ("start", "end", "error")
EVENT_TYPES: Final = frozenset(
    {STATE_CHANGE, IMAGE_CHANGE, *(f"{name}.{phase}" for name in OPERATIONS.values() for phase in _PHASES)}
)
TRAITS: Final = (
    *("resource_id", "instance_id", "name", "display_name", "state", "old_state", "server_group", "instance_type"),
    *("vcpus", "memory_mb", "project_id", "tenant_id", "user_id", "request_id"),
)
FIELDS: Final = ("event_type", "generated", *(f"traits.{name}" for name in TRAITS))


def parse_time(text: str) -> datetime:
    """ISO 8601, by default in UTC. Raises ValueError."""
    time = datetime.fromisoformat(text)
    return time if time.tzinfo else time.replace(tzinfo=UTC)


VALUE_TYPES: Final[Mapping[str, Callable[[str], object]]] = {
    "string": str,
    "integer": int,
    "float": float,
    "datetime": parse_time,
}


class Event(NamedTuple):
    type: str
    project: str
    time_s: float
    traits: Mapping[str, Any]

    @property
    def text(self) -> str:
        change = f": from {self.traits['old_state']} to {self.traits['state']}" if self.type == STATE_CHANGE else ""
        return f"Event {self.type} of {self.traits.get('name') or self.traits['resource_id']}{change}"

    def as_json(self) -> dict[str, Any]:
        """As Aodh passes it on. Each trait has a name, a type (1 for text, 2 for an integer) and a value."""
        return {
            "event_type": self.type,
            "generated": datetime.fromtimestamp(self.time_s, UTC).isoformat(),
            "traits": [[name, 1 + isinstance(value, int), value] for name, value in self.traits.items()],
        }


def covers(pattern: str, event_type: str) -> bool:
    """An operation's name without a phase means its end."""
    return fnmatchcase(event_type, pattern) or event_type == f"{pattern}.end"


def needs_format_5(pattern: str) -> bool:
    """Tell whether a pattern covers only events that release 0.4 lacks."""
    return not any(covers(pattern, each) for each in EVENT_TYPES - {IMAGE_CHANGE})


def matches(rule: AlarmRule, event: Event) -> bool:
    return covers(rule.event_type, event.type) and all(_holds(each, event) for each in rule.query)


def _holds(condition: Mapping[str, str], event: Event) -> bool:
    field, convert = condition["field"], VALUE_TYPES[condition["type"]]
    found = event.traits.get(field.removeprefix("traits.")) if "." in field else event.as_json()[field]
    try:
        return found is not None and compare(condition["op"], convert(str(found)), convert(condition["value"]))
    except ValueError:
        return False

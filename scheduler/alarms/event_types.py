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
"""By OpenStack's name of an operation on a server: the kinds of task, or actions of a task `power`, that do it."""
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
"""The name of the operation in events, by a task's kind or by the action of a task `power`."""
STATE_CHANGE: Final = "compute.instance.update"
IMAGE_CHANGE: Final = "image.update"
_TEXT_TRAIT: Final = 1
_INTEGER_TRAIT: Final = 2
"""Aodh's codes for the type of a trait."""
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
    """Parse a time in ISO 8601. One without a zone is in UTC. Raises ValueError."""
    time = datetime.fromisoformat(text)
    return time if time.tzinfo else time.replace(tzinfo=UTC)


VALUE_TYPES: Final[Mapping[str, Callable[[str], object]]] = {
    "string": str,
    "integer": int,
    "float": float,
    "datetime": parse_time,
}


class Event(NamedTuple):
    """Something that happened to one resource of a project. `traits` describes the resource, with the names in TRAITS."""

    type: str
    project: str
    time_s: float
    traits: Mapping[str, Any]

    @property
    def text(self) -> str:
        """The event in words, as the reason of the alarm that it fires."""
        subject = self.traits.get("name") or self.traits["resource_id"]
        text = f"Event {self.type} of {subject}"
        if self.type == STATE_CHANGE:
            text += f": from {self.traits['old_state']} to {self.traits['state']}"
        return text

    def as_json(self) -> dict[str, Any]:
        """Return the event as Aodh passes it on. Each trait is a list of name, type and value."""
        traits = [
            [name, _INTEGER_TRAIT if isinstance(value, int) else _TEXT_TRAIT, value]
            for name, value in self.traits.items()
        ]
        return {
            "event_type": self.type,
            "generated": datetime.fromtimestamp(self.time_s, UTC).isoformat(),
            "traits": traits,
        }


def covers(pattern: str, event_type: str) -> bool:
    """Return whether a rule's pattern, with wildcards, matches a type of event. A name without a phase means its end."""
    return fnmatchcase(event_type, pattern) or event_type == f"{pattern}.end"


def needs_format_5(pattern: str) -> bool:
    """Tell whether a pattern covers only events that release 0.4 lacks."""
    return not any(covers(pattern, each) for each in EVENT_TYPES - {IMAGE_CHANGE})


def matches(rule: AlarmRule, event: Event) -> bool:
    """Return whether the event is of the rule's type, and meets all of its conditions."""
    if not covers(rule.event_type, event.type):
        return False
    return all(_meets_condition(each, event) for each in rule.query)


def _meets_condition(condition: Mapping[str, str], event: Event) -> bool:
    """Return whether the event meets one condition. It does not if the field is missing, or is of another type."""
    field = condition["field"]
    convert = VALUE_TYPES[condition["type"]]
    is_trait = "." in field
    found = event.traits.get(field.removeprefix("traits.")) if is_trait else event.as_json()[field]
    if found is None:
        return False
    try:
        return compare(condition["op"], convert(str(found)), convert(condition["value"]))
    except ValueError:
        return False

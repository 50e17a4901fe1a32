"""Which of a resource's secrets are older than the present cluster key. Pure.

Problem: each step seals a resource's state anew, so the key that has sealed it does not tell who has seen its secrets.

Idea: when a secret property or attribute gets another value, the state notes the present key's mark for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine.signals import is_signal_url
from scheduler.stacks.state import Node, State


def marks_after(kind: str, before: State, after: State, mark: str) -> Mapping[str, str]:
    """Return the `key_marks` of a state that has changed under the key with this mark. `kind` names the resource's type."""
    old = _secrets(kind, before)
    marks = {}
    for name, value in _secrets(kind, after).items():
        marks[name] = before.key_marks.get(name, "") if old.get(name) == value else mark
    return {name: each for name, each in marks.items() if each}


def has_earlier_secret(node: Node, mark: str) -> bool:
    """Tell whether a resource has a secret from before the key with this mark. Signal URLs don't count."""
    marks = node.state.key_marks
    return any(marks.get(name, "") != mark for name in _secrets(node.record.kind, node.state))


def _secrets(kind: str, state: State) -> dict[str, Any]:
    """Return the secret properties and attributes that have a value. A group's attributes only repeat its members'."""
    values = {f"property {name}": state.properties.get(name) for name in state.secret}
    schema = resource_types().get(kind)
    if schema and not (schema.member_property or schema.signal_url_attribute):
        values |= {f"attribute {name}": state.attributes.get(name) for name in schema.secret_attributes}
    return {name: value for name, value in values.items() if value and not _is_only_signal_urls(value)}


def _is_only_signal_urls(value: object) -> bool:
    items = value if isinstance(value, list) else [value]
    return all(isinstance(each, str) and each.isprintable() and is_signal_url(each) for each in items)

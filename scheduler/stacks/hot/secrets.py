"""Which properties hold secrets, and how to keep those out of messages.

Problem: a secret passes through functions, attributes and nested stacks, and may not look the same afterwards.

Idea: secrecy follows the functions, not the values. So a password stays hidden after `digest` or `str_split`, and a plan
knows what to hide before the value exists. Searching for values is only for messages, which types and the cloud write.

Invariants:
- A read of a resource that is not traced yet counts as secret.
- If there are too many secrets to search a message for, the whole message is withheld.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Any, Final, Protocol

from scheduler.stacks.hot.definition import Definition
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.errors import Path, brief
from scheduler.stacks.hot.evaluation import Evaluation, Read
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.properties import current_name
from scheduler.stacks.hot.resources import Draft, member_attribute
from scheduler.stacks.hot.schema import Property, Schema, Values, first_unknown
from scheduler.stacks.hot.template import REFERENCE_OUTPUT, NestedSchema
from scheduler.stacks.hot.versions import FUNCTIONS

_WORD_LENGTH_MAX: Final = 5
"""A secret this short is masked only as a whole word, or a hidden `e` would ruin every message."""
_QUOTED_CHARS_MAX: Final = 200
"""More than messages quote of a long value."""
_SEARCHED_COUNT_MAX: Final = 5000
_SEARCHED_CHARS_MAX: Final = 10_000_000
WITHHELD: Final = "the reason is not shown, because it may quote one of very many hidden values; hide fewer to see it"


class _Stack(Protocol):
    """What `Secrets` needs of a `Scope`, which this module can't import."""

    resources: dict[str, Definition[Any]]
    drafts: dict[str, Draft]
    outputs: dict[str, str]
    secrets: Secrets

    def sample(self, name: str) -> tuple[_Stack, int] | None: ...

    def is_off(self, name: str) -> bool: ...

    def output_reads(self, name: str) -> list[Read]: ...


class Secrets:
    """Tells which properties, attributes and outputs of one stack are secret.

    `places` has, by resource, the paths within it at which it uses a secret.
    """

    def __init__(self, stack: _Stack) -> None:
        self.places: dict[str, set[Path]] = {}
        self._stack = stack
        self._outputs: dict[str, bool] = {}
        self._attributes: dict[tuple[str, Path | None], bool] = {}

    def trace(self, name: str, inherited: set[Path]) -> frozenset[str]:
        """Record where a resource uses secrets, and return the names of its secret properties.

        Its dependencies must have been traced. A member inherits its group's places, as `inherited`.
        """
        draft = self._stack.drafts[name]
        schema = self._stack.resources[name].schema
        self.places[name] = inherited | {read.at[2:] for read in draft.reads if self._in_read(read)}
        found = _secret_properties(schema, draft.values.properties, self.places[name])
        if not schema.member_property:
            return found
        sample = self._stack.sample(name)
        if sample and any(each.secret for each in sample[0].resources.values()):
            return found | {schema.member_property}
        if sample is None and draft.is_usable and self._stack.is_off(name):
            return found | {schema.member_property}  # its definition is wrong, so nobody can tell
        return found

    def among(self, evaluation: Evaluation) -> list[Any]:
        """Return the secret values that an evaluation has read, and the results that it has made of them."""
        places = {read.at for read in evaluation.reads if self._in_read(read)}
        around = {at[:length] for at in places for length in range(len(at) + 1)}
        return [value for at, value in evaluation.results.items() if at in around]

    def _in_read(self, read: Read) -> bool:
        """Whether a read may give a secret: a hidden value, a resource that is not traced yet, or a secret attribute."""
        return read.resource not in self.places or self.in_attribute(read.resource, read.attribute)

    def in_output(self, name: str) -> bool:
        """Whether an output reads a secret."""
        if name not in self._outputs:
            self._outputs[name] = any(map(self._in_read, self._stack.output_reads(name)))
        return self._outputs[name]

    def in_attribute(self, name: str, path: Sequence[Any] | None) -> bool:
        """Whether an attribute of a resource is secret. An empty path asks about any, and None about `get_resource`."""
        keys = None
        if path is not None:
            known_keys = takewhile(lambda key: not first_unknown(key), path)
            keys = tuple(map(str, known_keys))
        if (name, keys) not in self._attributes:
            self._attributes[name, keys] = self._in_attribute(self._stack.resources[name], keys)
        return self._attributes[name, keys]

    def _in_attribute(self, definition: Definition[Any], path: Path | None) -> bool:
        """Work out whether an attribute of a resource is secret, without the cache. A nested stack answers for itself."""
        schema = definition.schema
        if sample := self._stack.sample(definition.name):
            inner = sample[0].secrets
            if isinstance(schema, NestedSchema):
                return inner._in_template(schema.output_path(path))
            return inner._in_members(schema, path)
        if path is None:
            return schema.secret_reference
        if schema.member_property and self._stack.is_off(definition.name):
            return False
        if schema.member_property or (schema.reveals_properties and definition.secret):
            return True
        secret = {each for each in definition.secret if each in schema.attributes}
        if path[:1] == ("show",):
            path = path[1:]
        else:
            secret.update(schema.secret_attributes)
        return path[0] in secret if path else bool(secret)

    def _in_template(self, path: Path | None) -> bool:
        """Whether what a parent reads of this nested template is secret: an output, an inner resource, or the reference."""
        outputs = self._stack.outputs
        if path is None:
            return REFERENCE_OUTPUT in outputs and self.in_output(REFERENCE_OUTPUT)
        if path and path[0] in outputs:
            return self.in_output(path[0])
        if path and path[0].startswith("resource."):
            _, name, *rest = str(path[0]).split(".", 2) + list(path[1:])
            return name in self._stack.resources and self.in_attribute(name, rest or None)
        return any(map(self.in_output, outputs))

    def _in_members(self, group: Schema, path: Path | None) -> bool:
        """Whether an attribute of the group whose members this stack holds shows a secret of any member."""
        if path is None or path[:1] in (("current_size",), ("removed_rsrc_list",)):
            return False
        return any(self.in_attribute(name, member_attribute(group, path)) for name in self._stack.resources)


def below(paths: Iterable[Path], *prefix: str) -> set[Path]:
    """Return the paths that lie within `prefix`, relative to it.

    A path that ends or reaches a function before the end of the prefix gives an empty path, which stands for all of
    that part.
    """
    found: set[Path] = set()
    for path in paths:
        for index, key in enumerate(prefix):
            if index == len(path) or path[index] in FUNCTIONS:
                found.add(())
                break
            if path[index] != key:
                break
        else:
            found.add(path[len(prefix) :])
    return found


def _secret_properties(schema: Schema, properties: Values, places: Iterable[Path]) -> frozenset[str]:
    """Return the names of the properties that are declared secret, or that hold one of the secret `places`."""
    fields = schema.properties or {}
    used = below(places, "properties")
    for path in used:
        # A function that gives the whole map may put the secret into any property.
        if not path or (path[0] in FUNCTIONS and path[0] not in properties):
            return frozenset(properties)
    declared = [name for name, value in properties.items() if _is_marked(fields.get(name), value)]
    given_secrets = [current_name(fields, path[0]) for path in used]
    return frozenset(declared + given_secrets)


def _is_marked(field: Property | None, value: Any) -> bool:
    """Whether a value, or any part of it, is set for a property that is declared secret."""
    if field is None or value is None:
        return False
    if field.items and isinstance(value, list) and not field.secret:
        return any(_is_marked(field.items, each) for each in value)
    if field.fields and isinstance(value, dict) and not field.secret:
        return any(_is_marked(field.fields.get(key), each) for key, each in value.items() if each is not None)
    return field.secret


def can_search(text: str, secrets: list[Any]) -> bool:
    """Whether searching the text for these secrets is quick enough for the controller's event loop."""
    waiting: list[Any] = [secrets]
    count = 0
    while waiting:
        each = waiting.pop()
        count += len(each)
        if count > _SEARCHED_COUNT_MAX or count * len(text) > _SEARCHED_CHARS_MAX:
            return False
        inner = each.values() if isinstance(each, dict) else each
        waiting += [one for one in inner if isinstance(one, dict | list)]
    return True


def redact(text: str, secrets: list[Any]) -> str:
    """Mask the secrets in a message. If there are too many to look for, withhold the message."""
    if not can_search(text, secrets):
        return WITHHELD if text else ""
    # Of a secret that is longer than the text, the text can have only the beginning.
    leaves = (each[: len(text) + _QUOTED_CHARS_MAX] for each in _leaves(secrets))
    forms = {form for each in leaves for form in (each, repr(each)[1:-1], brief(each), each[:24])}
    present = [each for each in forms if each in text]
    present.sort(key=lambda each: (-len(each), each))
    for secret in present:
        if len(secret) > _WORD_LENGTH_MAX:
            text = text.replace(secret, MASK)
        elif secret.strip("* "):
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", MASK, text)
    return text


def secret_keys(path: Path, written: Any, schema: Schema | None, secrets: list[Any]) -> list[str]:
    """Return the keys of a path that come from secrets. Those that the template or the type spells out are public."""
    depth = 0
    for key in path:
        is_key = isinstance(written, dict) and key in written
        is_index = isinstance(written, list) and isinstance(key, int) and key < len(written)
        if not (is_key or is_index):
            break
        written = written[key]
        depth += 1
    made = {key for key in path[depth:] if isinstance(key, str)}
    if not made or not secrets:
        return []
    made.difference_update(_keys(written))
    if schema:
        made.difference_update(_field_names(Property("map", fields=schema.properties)))
    within = made.intersection(_keys(secrets))
    return sorted(key for key in made if key in within or redact(key, secrets) != key)


def _keys(value: Any) -> Iterator[str]:
    """Yield the keys of all maps within a value."""
    if isinstance(value, dict | list):
        pace()
        if isinstance(value, dict):
            yield from value
        for each in value.values() if isinstance(value, dict) else value:
            yield from _keys(each)


def _field_names(field: Property) -> Iterator[str]:
    """Yield the names of all fields that a property declares, at any depth."""
    if field.items:
        yield from _field_names(field.items)
    for name, each in (field.fields or {}).items():
        yield name
        yield from _field_names(each)


def _leaves(value: Any) -> Iterator[str]:
    """Yield the text of each number and non-empty string within a value."""
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _leaves(each)
    elif type(value) in (str, int, float) and value != "":
        yield str(value)

"""Resources that only hold a value: placeholders, computed values, random strings and the resource for tests."""

from __future__ import annotations

import math
import string
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Final

import trio

from scheduler.stacks.hot.properties import check_fields
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType, Step

_VALUE_TYPES: Final = {
    "string": Property("string"),
    "number": Property("number"),
    "comma_delimited_list": Property("list"),
    "json": Property("map"),
    "boolean": Property("boolean"),
}
_CLASSES: Final = {
    "lettersdigits": string.ascii_letters + string.digits,
    "letters": string.ascii_letters,
    "lowercase": string.ascii_lowercase,
    "uppercase": string.ascii_uppercase,
    "digits": string.digits,
    "hexdigits": string.digits + "ABCDEF",
    "octdigits": string.octdigits,
}
_AT_LEAST: Final = Property("integer", "The fewest characters from it.", default=1, minimum=1, maximum=512)
_NO_POLLING: Final = Property(
    "string", "It has no effect: no service is polled while it waits.", on_change="update", has_effect=False
)


class Placeholder(ResourceType):
    """Does nothing. It takes any property, and every attribute is null. Map a type to it to switch that type off."""

    name = "OS::Heat::None"
    properties = None
    takes_large_values = True

    def has_attribute(self, name: str) -> bool:
        """Accept any attribute. Each is null."""
        return True

    def predict(self, properties: Values) -> Outcome:
        """Return an empty outcome, whatever the properties are."""
        return Outcome()


class Value(ResourceType):
    """Gives a name to a computed value."""

    name = "OS::Heat::Value"
    properties = {
        "value": Property("any", "The value.", on_change="update"),
        "type": Property("string", "The type that it must have.", allowed=tuple(_VALUE_TYPES), on_change="update"),
    }
    attributes = {"value": "The value."}
    reveals_properties = True
    takes_large_values = True
    changes_attributes = {"type": ("value",)}

    def declared_fields(self, written: Values) -> Mapping[str, Property]:
        """Declare `value` as a string if the resource's `type` says so, so that it keeps its spelling."""
        return {"value": Property("string")} if written.get("type") == "string" else {}

    def validate(self, properties: Values) -> None:
        """Check that a known value has the declared type. Raises BadProperty."""
        self.predict(properties)

    def predict(self, properties: Values) -> Outcome | None:
        """Return the outcome with the value, converted to its type. None if a property is unknown. Raises BadProperty."""
        if first_unknown(dict(properties)):
            return None
        value = properties["value"]
        kind = properties["type"]
        if kind is None or (kind == "json" and isinstance(value, list)):
            return Outcome({"value": value})
        return Outcome(check_fields({"value": _VALUE_TYPES[kind]}, {"value": value}, ()))


class RandomString(ResourceType):
    """A random string, such as a password. It stays the same until a property changes."""

    name = "OS::Heat::RandomString"
    properties = {
        "length": Property("integer", "The number of characters.", default=32, minimum=1, maximum=512),
        "character_classes": Property(
            "list",
            "Named sets of characters to draw from. The default is letters and digits.",
            items=Property(
                "map",
                fields={
                    "class": Property("string", "The set.", default="lettersdigits", allowed=tuple(_CLASSES)),
                    "min": _AT_LEAST,
                },
            ),
        ),
        "character_sequences": Property(
            "list",
            "Further characters to draw from.",
            items=Property(
                "map", fields={"sequence": Property("string", "The characters.", required=True), "min": _AT_LEAST}
            ),
        ),
        "sequence": Property("string", "The old way to name one character class.", allowed=tuple(_CLASSES)),
        "salt": Property("string", "Change it to get a new string."),
    }
    attributes = {"value": "The string. `get_resource` also gives it."}
    secret_attributes = ("value",)
    secret_reference = True

    def validate(self, properties: Values) -> None:
        """Check that no set of characters is empty, and that their minimums fit the length. Raises BadProperty."""
        if first_unknown(dict(properties)):
            return
        alphabets = _alphabets(properties)
        if not alphabets or not all(characters for characters, _ in alphabets):
            raise BadProperty("a set of characters is empty: give at least one character", "character_sequences")
        needed = sum(count for _, count in alphabets)
        if needed > properties["length"]:
            raise BadProperty(f"the minimums add up to {needed} characters: make the length at least that", "length")

    async def create(self, step: Step) -> Outcome:
        """Draw the string and save it, unless an earlier attempt has."""
        if "value" not in step.data:
            value = _draw(step.properties["length"], _alphabets(step.properties), step.random_bytes)
            await step.save(value=value)
        return Outcome({"value": step.data["value"]}, step.default_name, reference=step.data["value"])


def _alphabets(properties: Values) -> list[tuple[str, int]]:
    """Return each set of characters of a random string, with the fewest that the string must have of it."""
    classes = properties["character_classes"]
    if properties["sequence"] or classes is None:
        classes = [*(classes or ()), {"class": properties["sequence"] or "lettersdigits", "min": 1}]
    own = [(each["sequence"], each["min"]) for each in properties["character_sequences"] or ()]
    return [(_CLASSES[each["class"]], each["min"]) for each in classes] + own


def _draw(length: int, alphabets: Sequence[tuple[str, int]], random_bytes: Callable[[int], bytes]) -> str:
    """Draw a random string that has at least the given number of characters from each alphabet, in random order."""
    sources = [characters for characters, count in alphabets for _ in range(count)]
    all_characters = {each for characters, _ in alphabets for each in characters}
    sources += ["".join(sorted(all_characters))] * (length - len(sources))
    # With 128 bits for each choice, the bias of the remainder is too small to matter.
    drawn = [source[int.from_bytes(random_bytes(16)) % len(source)] for source in sources]
    return "".join(sorted(drawn, key=lambda _: random_bytes(16)))


class TestResource(ResourceType):
    """Stores a string, and waits or fails on request. Use it to try out updates, timeouts and rollbacks."""

    name = "OS::Heat::TestResource"
    properties = {
        "value": Property("string", "The string.", default="test_string", on_change="update"),
        "update_replace": Property("boolean", "A new value replaces it.", default=False, on_change="update"),
        "update_replace_value": Property("string", "Change it to replace the resource."),
        "fail": Property("boolean", "Creations and updates fail.", default=False, on_change="update"),
        "wait_secs": Property("number", "How long each action takes; -1 for ever.", default=0, on_change="update"),
        "action_wait_secs": Property(
            "map",
            "Overrides `wait_secs` for single actions.",
            fields={action: Property("number", "Seconds.") for action in ("create", "update", "delete")},
            on_change="update",
        ),
        "client_name": _NO_POLLING,
        "entity_name": _NO_POLLING,
    }
    attributes = {"output": "The string."}
    reveals_properties = True
    takes_large_values = True
    changes_attributes = {"value": ("output",)}

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. With `update_replace`, a new value does too."""
        causes = set(super().replacing(old, new, changed))
        if new["update_replace"] and "value" in changed:
            causes.add("value")
        return causes

    async def create(self, step: Step) -> Outcome:
        """Wait for as long as the properties say, and then succeed or fail as they say."""
        await _wait(step, "create")
        return _result(step)

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Wait if the value changes, and then succeed or fail as the properties say."""
        if "value" in changed:
            await _wait(step, "update")
        return _result(step)

    async def delete(self, step: Step) -> None:
        """Wait for as long as the properties say. There is nothing to delete."""
        await _wait(step, "delete")


async def _wait(step: Step, action: str) -> None:
    """Sleep for as long as a test resource's properties say for this action. A negative time is for ever."""
    own_s = (step.properties["action_wait_secs"] or {}).get(action)
    wait_s = step.properties["wait_secs"] if own_s is None else own_s
    await trio.sleep(wait_s if wait_s >= 0 else math.inf)


def _result(step: Step) -> Outcome:
    """Return a test resource's outcome. Raises ResourceFailed if its property `fail` is set."""
    if step.properties["fail"]:
        raise ResourceFailed(f"Test Resource failed {step.name}")
    return Outcome({"output": step.properties["value"]}, step.default_name)


TYPES: Final = (Placeholder(), Value(), RandomString(), TestResource())

"""What the template language knows of a resource type: its properties, attributes and hidden dependencies."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal

Values = Mapping[str, Any]
"""Properties or attributes by name, as JSON values."""


@dataclass(frozen=True, slots=True)
class Unknown:
    """A value that exists only once the stack is applied. Validation and plans meet it at any depth.

    resource       the resource that it comes from, if that is known
    is_reference   it is exactly that resource's `get_resource`
    """

    resource: str = ""
    is_reference: bool = False


UNKNOWN: Final = Unknown()
_CONTAINERS: Final = (dict, list)


def first_unknown(value: object) -> Unknown | None:
    """Return the first `Unknown` at any depth of a value, or None if the whole value is known."""
    if not isinstance(value, _CONTAINERS):
        return value if isinstance(value, Unknown) else None
    for each in value.values() if isinstance(value, dict) else value:
        if isinstance(each, Unknown):
            return each
        if each and isinstance(each, _CONTAINERS) and (found := first_unknown(each)):
            return found
    return None


@dataclass(frozen=True, slots=True)
class Property:
    """The declaration of a property.

    Checked properties are converted to their type. They have every key, with its default or None if it is unset.

    on_change   what an update does if the value differs
    fields      the keys of a map; None takes any
    items       the items of a list; None takes any
    old_names   other names that templates use for it
    refers_to   a custom constraint such as `nova.flavor`: the value is the name or id of such a resource
    secret      plans, events and answers hide the value
    """

    type: Literal["string", "integer", "number", "boolean", "list", "map", "any"] = "string"
    description: str = ""
    required: bool = False
    default: Any = None
    on_change: Literal["update", "replace", "refuse"] = "replace"
    allowed: tuple[Any, ...] = ()
    minimum: float | None = None
    maximum: float | None = None
    fields: Mapping[str, Property] | None = None
    items: Property | None = None
    old_names: tuple[str, ...] = ()
    refers_to: str = ""
    secret: bool = False
    if_null: Any = None
    """What an explicit null gives, if that is not the default."""
    synonyms: Mapping[str, Any] = field(default_factory=dict)
    """Words that other clouds use, each with the value that it has here."""
    has_text_values: bool = False
    """For a map that takes any key: the cloud stores its values as text."""
    has_effect: bool = True
    """False if it is accepted only because Heat's templates have it. A plan then warns with its description."""


@dataclass(frozen=True, slots=True)
class Member:
    """A resource of a group's nested stack. Its values are final: no function in them is evaluated."""

    type: str
    properties: Values
    metadata: Values = field(default_factory=dict)


class BadProperty(ValueError):
    """The template's: a value that can't work. `path` leads from the properties to it, which gives the line.

    masks   what a message shows in place of the path's secret keys
    """

    def __init__(self, message: str, *path: str | int) -> None:
        super().__init__(message)
        self.path = path
        self.masks: dict[str, str] = {}


def follow(value: Any, path: Sequence[Any]) -> Any:
    """Return the part of a value that a path of keys and indexes leads to. None if there is none, as in Heat."""
    for key in path:
        if isinstance(value, Unknown):
            return Unknown(value.resource)
        try:
            value = value[int(key)] if isinstance(value, list) else value[key]
        except (LookupError, TypeError, ValueError):
            return None
    return value


class Schema:
    """The pure half of a resource type. Properties may hold `Unknown`."""

    name: str
    old_names: tuple[str, ...] = ()
    properties: Mapping[str, Property] | None = {}
    """None takes any property."""
    attributes: Mapping[str, str] = {}
    """Descriptions by name. Every type also has `show`, a map of all that are not secret."""
    secret_attributes: tuple[str, ...] = ()
    secret_reference: bool = False
    """What `get_resource` gives is a secret."""
    reveals_properties: bool = False
    """All attributes are secret once a property is. Otherwise only the attribute of that property's name is."""
    update_policy: Mapping[str, Property] = {}
    deletion_policies: tuple[str, ...] = ("Delete", "Retain")
    takes_large_values: bool = False
    """Its properties may be as large as any computed value, because it sends none of them to the cloud."""
    member_property: str = ""
    """For groups: the property with the definition of a member, which is validated like a resource."""
    needs_format_5: bool = False
    """Release 0.4 lacks the type, and so could not delete its resources."""
    is_off_when_empty: bool = False
    """For groups: it gets members only by an update, so a mistake in the definition of none does no harm."""

    def validate(self, properties: Values) -> None:
        """Check the rules that concern several properties. Raises BadProperty."""

    def declared_fields(self, written: Values) -> Mapping[str, Property] | None:
        """Return `properties`, with the types that a resource declares itself. `written` has its functions unevaluated."""
        return self.properties

    def provides(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys by which others wait for this resource without naming it, such as `("subnet on", network)`."""
        return ()

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys that this resource waits for.

        It depends on the resources of its template that provide one of them, unless that makes a cycle.
        """
        return ()

    def members(self, properties: Values, data: Values, update_policy: Values) -> Mapping[str, Member] | None:
        """Return a group's members at the end of a creation or update.

        None if an `Unknown` decides it, or it is no group.
        """
        return None

    def has_attribute(self, name: str) -> bool:
        """Whether `get_attr` may ask for this attribute."""
        return name == "show" or name in self.attributes

    def attribute(self, values: Values, path: Sequence[Any]) -> Any:
        """Evaluate `get_attr` on the attributes that the type has reported. An empty path gives all."""
        if path and path[0] == "show":
            public = {key: each for key, each in values.items() if key not in self.secret_attributes}
            return follow(public, path[1:])
        return follow(dict(values), path)

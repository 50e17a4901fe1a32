"""What the template language offers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.answers.json_values import JsonValue


@dataclass(frozen=True, slots=True)
class TemplateReport:
    """The description, parameters and environment of a valid template, under Heat's keys."""

    content: Mapping[str, JsonValue] = field(repr=False)


@dataclass(frozen=True, slots=True)
class ResourceTypeDetails:
    """`properties` have Heat's schema format, and `attributes` are descriptions. An old name has a `successor`."""

    name: str
    description: str
    properties: Mapping[str, JsonValue]
    attributes: Mapping[str, str]
    successor: str = ""


@dataclass(frozen=True, slots=True)
class TemplateVersion:
    """`release` is its other name, or empty. `functions` are descriptions by name."""

    date: str
    release: str
    functions: Mapping[str, str]

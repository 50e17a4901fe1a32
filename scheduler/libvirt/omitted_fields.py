"""Fields of calls and records that are neither sent nor stored while they have their default.

Problem: an earlier release ignores a new field, but it compares digests of the encoded value. With the field in it, the two
releases would never agree.

Idea: mark such a field with `field(default=..., metadata=OMITTED_IF_DEFAULT)`. Until it is used, both encode the same bytes.

Rejected: cattrs' own `Annotated[..., override()]`, which it loses when a dataclass has its annotations as strings.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any, Final, TypeVar

from cattrs import Converter
from cattrs.gen import make_dict_unstructure_fn, override

C = TypeVar("C", bound=Converter)

_KEY: Final = "omitted if default"
OMITTED_IF_DEFAULT: Final = {_KEY: True}


def omitting_defaults(converter: C) -> C:
    """Make a converter leave out the marked fields that have their default, and return it."""

    def make_hook(kind: type) -> Callable[[Any], dict[str, Any]]:
        overrides: dict[str, Any] = dict.fromkeys(_marked(kind), override(omit_if_default=True))
        return make_dict_unstructure_fn(kind, converter, **overrides)

    converter.register_unstructure_hook_factory(lambda kind: bool(_marked(kind)), make_hook)
    return converter


def _marked(kind: Any) -> list[str]:
    """List the names of a type's marked fields."""
    if not is_dataclass(kind):
        return []
    return [each.name for each in fields(kind) if _KEY in each.metadata]

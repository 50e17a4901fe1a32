"""Lists and mappings as people type them into one field."""

from __future__ import annotations

import re
from collections.abc import Mapping

from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.view import Field, Refused
from ringstead.api.core.fields import ITEMS_MAX
from ringstead.settings.sizes import exact_size as exact_size


def words(inputs: Inputs, name: str) -> tuple[str, ...]:
    """What commas or line breaks separate."""
    found = tuple(filter(None, map(str.strip, re.split(r"[,\n]", inputs.text(name, "")))))
    if len(found) > ITEMS_MAX:
        raise Refused(f"Enter at most {ITEMS_MAX:,} items.", field=name)
    return found


def port_range(inputs: Inputs, name: str) -> tuple[int, int] | None:
    """The first and last port of `443` or `8000-8010`; None if the field is empty."""
    if not (text := inputs.text(name, "")):
        return None
    if span := re.fullmatch(r"([0-9]{1,5})(?:\s*[-:]\s*([0-9]{1,5}))?", text):
        return int(span[1]), int(span[2] or span[1])
    raise Refused("Enter one port, or a range such as 8000-8010.", field=name)


def pairs_field(name: str, label: str, shown: Mapping[str, str], *, advanced: bool = False) -> Field:
    text = "\n".join(f"{key} = {value}" for key, value in shown.items())
    return Field(name, label, "textarea", value=text, help="One name = value on each line.", advanced=advanced)


def pairs(inputs: Inputs, name: str) -> dict[str, str]:
    """Lines of `name = value`. An equals sign with spaces around it goes first, so that names can have one too."""
    found: dict[str, str] = {}
    for number, line in enumerate(inputs.text(name, "").split("\n"), 1):
        key, equals, value = map(str.strip, f"{line} ".partition(" = " if " = " in f"{line} " else "="))
        if not line.strip():
            continue
        if not key or not equals:
            raise Refused(f"Write line {number} as name = value.", field=name)
        if key in found:
            raise Refused(f"Line {number} repeats the name {key[:60]}.", field=name)
        found[key] = value
    return found

"""What a user gives to describe a stack."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True, repr=False)
class StackSource:
    """Any part may hold secrets, so it has no `repr` and is stored sealed.

    template       YAML or JSON. Mistakes in a text of one line are reported by path, and others by line
    name           the template's file name, for messages and for references relative to it
    files          texts by name: nested templates, environments and whatever `get_file` reads
    environments   each is a key of `files` or a text; later ones override earlier ones
    parameters     JSON values, which override those of the environments
    """

    template: str
    name: str = "template"
    files: dict[str, str] = field(default_factory=dict)
    environments: tuple[str, ...] = ()
    parameters: dict[str, Any] = field(default_factory=dict)

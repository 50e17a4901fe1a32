"""Lists the files that a template or environment refers to, so that a client can send them. Cheap to import."""

from __future__ import annotations

import posixpath
from collections.abc import Container, Iterator
from dataclasses import dataclass
from typing import Any, Final

from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import Path

TEMPLATE_ENDINGS: Final = (".yaml", ".yml", ".template", ".json", ".hot")


@dataclass(frozen=True, slots=True)
class Reference:
    """A place where a document refers to a file.

    `key` is the file's name in `StackSource.files`. A URL stays as it is written.
    """

    key: str
    is_template: bool
    document: Document
    path: Path

    @property
    def where(self) -> str:
        """Return the place as `FILE:LINE`, or as `FILE` if the line is not known."""
        line = self.document.line(self.path)
        return f"{self.document.name}:{line}" if line else self.document.name


def file_key(reference: str, referrer: str) -> str:
    """Return the name of a file: `reference`, resolved against the folder of the file `referrer`. A URL stays as it is."""
    if "://" in reference:
        return reference
    scheme, separator, path = referrer.rpartition("://")
    return scheme + separator + posixpath.normpath(posixpath.join(posixpath.dirname(path), reference))


def find_file(reference: str, referrer: str, files: Container[str]) -> str | None:
    """Return the key in `files` of a file that the file `referrer` refers to, or None.

    A file beside the referrer comes first, because two folders may each have one of that name.
    """
    keys = (file_key(reference, referrer), reference, posixpath.normpath(reference))
    return next((key for key in keys if key in files), None)


def template_files(text: str, name: str) -> list[Reference]:
    """Return the files that a template refers to, by `get_file` or as a resource's type. Raises TemplateError."""
    document = Document(name, text)
    found = []
    for path, value in _strings(document.data, ()):
        if path[-1] == "get_file":
            is_template = _is_inline(document.data, path)
        elif _is_type(path) and value.endswith(TEMPLATE_ENDINGS):
            is_template = True
        else:
            continue
        found.append(Reference(file_key(value, name), is_template, document, path))
    return found


def environment_files(text: str, name: str) -> list[Reference]:
    """Return the templates that an environment's resource registry refers to. Raises TemplateError."""
    document = Document(name, text)
    return [
        Reference(file_key(value, registry_base(name, document.data)), True, document, path)
        for path, value in _strings(document.data.get("resource_registry"), ("resource_registry",))
        if value.endswith(TEMPLATE_ENDINGS)
    ]


def registry_base(name: str, environment: dict[str, Any]) -> str:
    """Return the name against which the files in an environment's registry are resolved: its `base_url`, else its own."""
    registry = environment.get("resource_registry")
    base = registry.get("base_url") if isinstance(registry, dict) else None
    return f"{file_key(base, name)}/" if isinstance(base, str) else name


def _is_type(path: Path) -> bool:
    """Whether a path in a template is one where a resource, a group or a chain names a type."""
    return bool(path[0] == "resources" and (path[-1] == "type" or path[2:-1] == ("properties", "resources")))


def _is_inline(data: Any, path: Path) -> bool:
    """Whether a file is the `template` of an OS::Heat::Stack. A nested template's parameter may be called so too."""
    if path[0] != "resources" or path[-3:] != ("properties", "template", "get_file"):
        return False
    for key in path[:-3]:
        data = data[key]
    return bool(data.get("type") == "OS::Heat::Stack")


def _strings(value: Any, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield the path and the text of every string within a value. Keys don't count."""
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _strings(each, (*path, key))

"""Reads and writes a bucket's XML configuration by a description of its elements.

Problem: websites, notifications, logging and inventories are nested documents that must be validated whole, stored, and
returned as they were set.

Idea: a shape maps each element's name to its content: `str` for any text, a tuple for one of these texts, or another shape.
A name ends in `?` if it is optional and in `*` if it repeats. What is read is a dictionary of the same form, stored as JSON.

Invariants: pure; an element or value that the shape lacks is refused by name; a document nests no deeper than its shape.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias
from xml.etree.ElementTree import Element

from proxy.s3.errors import S3Error
from proxy.s3.xml import children, escape, local_name

Shape: TypeAlias = Mapping[str, "type[str] | tuple[str, ...] | Shape"]
Document: TypeAlias = dict[str, Any]


def read(node: Element, shape: Shape) -> Document:
    """The content of an element. Raises MalformedXML, NotImplemented."""
    names = {name.rstrip("?*"): name for name in shape}
    for child in node:
        if local_name(child) not in names:
            raise S3Error("NotImplemented", f"{local_name(child)[:64]} in {local_name(node)} is not implemented.")
    document: Document = {}
    for name, marked in names.items():
        values = [_value(child, shape[marked]) for child in children(node, name)]
        if marked.endswith("*"):
            if values:
                document[name] = values
        elif len(values) == 1:
            document[name] = values[0]
        elif values or not marked.endswith("?"):
            raise S3Error("MalformedXML", f"{local_name(node)} takes one {name}, not {len(values)}.")
    return document


def _value(node: Element, content: type[str] | tuple[str, ...] | Shape) -> str | Document:
    if isinstance(content, Mapping):
        return read(node, content)
    read(node, {})
    text = node.text or ""
    if not isinstance(content, tuple):
        return text
    if text.strip() not in content:
        raise S3Error("MalformedXML", f"{local_name(node)} must be one of {', '.join(content)}, not {text[:64]!r}.")
    return text.strip()


def render(document: Document) -> str:
    """The reverse of `read`."""
    return "".join(
        f"<{name}>{escape(one) if isinstance(one, str) else render(one)}</{name}>"
        for name, value in document.items()
        for one in (value if isinstance(value, list) else [value])
    )

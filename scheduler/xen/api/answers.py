"""A quick reader for the usual XML-RPC answer of a pool. Pure.

Problem: `xmlrpc.client` runs Python code for every tag and every piece of text. A build brings tens of thousands of them as
events.

Idea: ElementTree builds the tree in C, and one function call for each value converts it. Anything unusual, errors included,
is left to `xmlrpc.client`.

Invariant: a document with a declaration (`<!`) is not read here, so no entity is ever expanded.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final
from xml.etree.ElementTree import Element, ParseError, fromstring
from xmlrpc.client import DateTime

_SCALARS: Final[Mapping[str, Callable[[str], object]]] = {
    "string": str,
    "boolean": {"0": False, "1": True}.__getitem__,
    "double": float,
    "int": int,
    "i4": int,
    "dateTime.iso8601": lambda text: DateTime(text.strip()),
}


def usual_answer(body: bytes) -> tuple[Any] | None:
    """The parameters as `xmlrpc.client` gives them, or None."""
    if b"<!" in body or b"\x00" in body:  # in UTF-16 a declaration would look otherwise
        return None
    try:
        (value,) = fromstring(body.decode()).findall("params/param/value")
        return (_value(value),)
    except (ParseError, ValueError, LookupError, RecursionError):
        return None


def _value(value: Element) -> Any:
    if not len(value):
        return value.text or ""
    inner = value[0]
    if inner.tag == "string":
        return inner.text or ""
    if inner.tag == "struct":
        return {member[0].text or "": _value(member[1]) for member in inner}
    if inner.tag == "array":
        return [_value(each) for each in inner[0]]
    return _SCALARS[inner.tag](inner.text or "")

"""A quick reader for the usual XML-RPC answer of a pool. Pure.

Problem: `xmlrpc.client` runs Python code for every tag and every piece of text. The first read of a large pool has
millions of them.

Idea: xapi writes no white space between tags and no tag around strings. Replacing its few sequences of tags turns such an
answer into JSON, which is read in C. For any other answer ElementTree builds the tree, and one function call for each value
converts it. Anything unusual, errors included, is left to `xmlrpc.client`.

Invariant: a document with a declaration (`<!`) is not read here, so no entity is ever expanded.
"""

from __future__ import annotations

import json
import re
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
_ENVELOPE: Final = re.compile(
    r"""(?:<\?xml version=["']1\.0["']\?>)?\s*<methodResponse><params><param>(.*)</param></params></methodResponse>\s*""",
    re.DOTALL,
)
_PLAIN_SUCCESS: Final = re.compile(
    rb'<\?xml version="1\.0"\?><methodResponse><params><param><value><struct>'
    rb"<member><name>Status</name><value>Success</value></member>"
    rb"<member><name>Value</name><value>([\w:,-]*)</value></member>"
    rb"</struct></value></param></params></methodResponse>"
)
"""Most calls answer with a reference or with nothing."""
_NUMBER_OR_TIME: Final = re.compile(r"<value><(double|int|i4|dateTime\.iso8601)>([^<&\\]*)</\1></value>")
_OTHER_REFERENCE: Final = re.compile(r"&(?!(?:lt|gt|amp|quot|apos);)")
_TAGS: Final = (
    ("<value><boolean>0</boolean></value>", "false"),
    ("<value><boolean>1</boolean></value>", "true"),
    ("</member><member><name>", ',"'),
    ("</name>", '":'),
    ("<value><struct><member><name>", '{"'),
    ("</member></struct></value>", "}"),
    ("<value><struct></struct></value>", "{}"),
    ("<value><struct/></value>", "{}"),
    ("<value><array><data/></array></value>", "[]"),
    ("<value><array><data>", "["),
    ("</data></array></value>", "]"),
    ("<value>", '"'),
    ("</value>", '"'),
)
"""Text holds no `<`, so these match only markup. The order matters."""
_ENTITIES: Final = (("&lt;", "<"), ("&gt;", ">"), ("&quot;", '\\"'), ("&apos;", "'"), ("&amp;", "&"))


def usual_answer(body: bytes) -> tuple[Any] | None:
    """The parameters as `xmlrpc.client` gives them, or None."""
    if plain := _PLAIN_SUCCESS.fullmatch(body):
        return ({"Status": "Success", "Value": plain[1].decode()},)
    if b"<!" in body or b"\x00" in body:  # in UTF-16 a declaration would look otherwise
        return None
    try:
        text = body.decode()
        if compact := _compact_answer(text):
            return compact
        (value,) = fromstring(text).findall("params/param/value")
        return (_value(value),)
    except (ParseError, ValueError, LookupError, RecursionError):
        return None


def _compact_answer(text: str) -> tuple[Any] | None:
    """An answer as xapi writes it, or None."""
    envelope = _ENVELOPE.fullmatch(text)
    if envelope is None or "\r" in text or _OTHER_REFERENCE.search(text):
        return None
    scalars: dict[str, object] = {}

    def numbered(match: re.Match[str]) -> str:
        """Replace a scalar by a number. JSON has no times, so each gets a number that the decoder looks up."""
        scalars[number := str(len(scalars))] = _SCALARS[match[1]](match[2])
        return number

    text = envelope[1].replace("\\", "\\\\").replace('"', '\\"').replace("</value><value>", "</value>,<value>")
    text = _NUMBER_OR_TIME.sub(numbered, text)
    for tags, replacement in _TAGS:
        text = text.replace(tags, replacement)
    if "<" in text:
        return None
    for entity, character in _ENTITIES if "&" in text else ():
        text = text.replace(entity, character)
    return (json.loads(text, parse_int=scalars.__getitem__, strict=False),)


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

"""Limits of an XML document from a client, checked before a tree is built of it.

Problem: a limit on bytes does not bound the work. Four bytes make an element. Worse, a parser copies the name space into
the name of every element and attribute, so 1 MiB with one long name space costs minutes and gigabytes.

Idea: a first pass that does not resolve name spaces and builds nothing. It stops at the first thing beyond a limit.

Rejected: checking in the real parser's handlers (it expands all attributes of a tag before it calls one); a search in
the bytes (the document chooses its encoding).
"""

from __future__ import annotations

from typing import Final, NoReturn
from xml.parsers import expat

NAMESPACE_CHARS_MAX: Final = 128


class BeyondLimit(ValueError):
    """The sender's: the document has too many elements and attributes, or a long name space."""


class HasDocumentType(ValueError):
    """The sender's: a document type can define entities, and name outside files."""


def check_xml(document: bytes | str, nodes_max: int) -> None:
    """Raises ValueError for what is no XML, or has a document type, a long name space or too many elements and attributes.

    Raises LookupError for an unknown encoding.
    """
    node_count = 0

    def start(_: str, attributes: dict[str, str]) -> None:
        nonlocal node_count
        node_count += 1 + len(attributes)
        if node_count > nodes_max:
            raise BeyondLimit(f"the document has more than {nodes_max:,} elements and attributes")
        for name, value in attributes.items():
            if name.startswith("xmlns") and len(value) > NAMESPACE_CHARS_MAX:
                raise BeyondLimit(f"a name space has more than {NAMESPACE_CHARS_MAX} characters")

    parser = expat.ParserCreate()
    parser.StartElementHandler = start
    parser.StartDoctypeDeclHandler = _refuse_document_type
    try:
        parser.Parse(document, True)
    except expat.ExpatError as error:
        raise ValueError(str(error)) from None


def _refuse_document_type(*_: object) -> NoReturn:
    raise HasDocumentType("a document type is not allowed")

"""multipart/form-data, as browsers post it: some short fields, then one file that may be large.

Problem: the fields must be known before the first byte of the file is stored (they say where, and whether the sender may),
and the file must not be held in memory.

Idea: `FormReader` reads the parts before the file into a dictionary, within a limit, and then is itself the body of the
file. `proxy.http.multipart` finds the boundaries.

Source: RFC 7578 and RFC 2046 section 5.1; "POST Object" of the Amazon S3 API Reference (fields after the file are ignored).

Invariants:
- No more is held than FIELDS_BYTES_MAX for the fields and one piece of the file.
- The file ends only at the boundary: a body that stops before it raises MalformedPOSTRequest, and nothing is stored.
"""

from __future__ import annotations

import re

from proxy.http.multipart import Parts, Pieces, TooLong, Truncated
from proxy.s3.errors import S3Error

FIELDS_BYTES_MAX = 20 * 1024
"""The size of all fields before the file, their part headers included. AWS's own number."""
FIELD_COUNT_MAX = 100
_BOUNDARY = re.compile(rb'boundary=(?:"([^"\r\n]{1,70})"|([^\s;,"]{1,70}))', re.IGNORECASE)
_PARAMETER = re.compile(r'(name|filename)="((?:[^"\\\r\n]|\\.)*)"', re.IGNORECASE)
_TRUNCATED = "The form ends before its closing boundary."


def boundary_of(content_type: bytes) -> bytes:
    """The boundary in a Content-Type. Raises MalformedPOSTRequest where it is no form's."""
    found = _BOUNDARY.search(content_type)
    if not content_type.lower().startswith(b"multipart/form-data") or found is None:
        raise S3Error("MalformedPOSTRequest", "The request is not multipart/form-data with a boundary.", close=True)
    return found[1] or found[2]


class FormReader:
    """A form being read: first `read_fields`, then `read` for the file (a `BodySource`)."""

    def __init__(self, body: Pieces, boundary: bytes) -> None:
        self._body = body
        self._parts = Parts(body, boundary)
        self.file_name = ""
        """As the browser says it; without folders."""

    @property
    def length(self) -> int | None:
        """The file's length is unknown until its end."""
        return None

    async def read_fields(self) -> dict[str, str]:
        """The fields before the file, names in lower case. Raises MalformedPOSTRequest and its like."""
        try:
            return await self._fields()
        except Truncated:
            raise _malformed(_TRUNCATED) from None
        except TooLong:
            raise S3Error("MaxPostPreDataLengthExceededError", close=True) from None

    async def _fields(self) -> dict[str, str]:
        fields: dict[str, str] = {}
        consumed_bytes = 0
        await self._parts.content(FIELDS_BYTES_MAX)
        while (head := await self._parts.head(FIELDS_BYTES_MAX)) is not None:
            name, file_name = _disposition(head)
            if name == "file":
                self.file_name = file_name
                return fields
            value = await self._parts.content(FIELDS_BYTES_MAX)
            consumed_bytes += len(head) + len(value)
            if consumed_bytes > FIELDS_BYTES_MAX or len(fields) >= FIELD_COUNT_MAX:
                raise TooLong
            try:
                fields[name] = value.decode()
            except UnicodeDecodeError:
                raise _malformed(f"The field {name} is not UTF-8.") from None
        raise S3Error("IncorrectNumberOfFilesInPostRequest", close=True)

    async def read(self) -> bytes:
        """The next piece of the file; b"" at its end. Raises MalformedPOSTRequest if the body ends before it."""
        try:
            piece = await self._parts.read()
        except Truncated:
            raise _malformed(_TRUNCATED) from None
        while not piece and await self._body.read():
            pass  # what follows the file is read, so that the connection can be used again
        return piece


def _disposition(head: bytes) -> tuple[str, str]:
    """Field name in lower case and file name of a part, from its headers."""
    for line in head.split(b"\r\n"):
        header, _, value = line.partition(b":")
        if header.strip().lower() == b"content-disposition":
            parameters = {
                match[1].lower(): re.sub(r"\\(.)", r"\1", match[2])
                for match in _PARAMETER.finditer(value.decode("utf-8", "replace"))
            }
            name = parameters.get("name", "").lower()
            if name:
                return name, re.split(r"[/\\]", parameters.get("filename", ""))[-1]
    raise _malformed("A part has no name.")


def _malformed(message: str) -> S3Error:
    return S3Error("MalformedPOSTRequest", message, close=True)

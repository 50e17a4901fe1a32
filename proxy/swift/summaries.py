"""The document that says what became of a long request: a bulk delete, a manifest's upload, a copy with a heartbeat.

Problem: such an answer's status goes out before the work is done, so the outcome has to be in the body.

Idea: one document of named fields and a list of errors, as text, JSON or XML. The forms are Swift's
(`get_heartbeat_response_body` in swift/common/request_helpers.py). Only Accept chooses among them, not `?format=`.

Invariant: names and messages are escaped in JSON and XML. Callers percent-encode names, so text has one error a line.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final
from xml.sax.saxutils import escape

import structlog

from proxy.http.message import HeaderList, Response
from proxy.slow_answers import answer_at_once, answer_slowly
from proxy.swift.call import Call, Service
from proxy.swift.errors import HTML, SwiftError, reason, translated
from proxy.swift.listings import JSON, TEXT, TEXT_XML, XML, accepted_format

log = structlog.get_logger("proxy.swift")

FORMATS: Final = (TEXT, JSON, XML, TEXT_XML)
SEPARATOR: Final = b"\r\n\r\n"
"""Between the white space and the document."""
XML_DECLARATION: Final = b'<?xml version="1.0" encoding="UTF-8"?>\n'

Errors = Sequence[tuple[str, str]]
"""Quoted names, and what stood in the way of each."""


def summary_format(call: Call, offered: Sequence[str] = FORMATS) -> str | None:
    """The media type that Accept prefers; None if the header is malformed or accepts none."""
    try:
        return accepted_format(call, offered)
    except SwiftError:
        return None


def summary_document(media_type: str | None, fields: Mapping[str, object], errors: Errors, root: str) -> bytes:
    """The document. `root` names the outer element of XML."""
    if media_type == JSON:
        return json.dumps({**fields, "Errors": errors}).encode()
    if media_type in (XML, TEXT_XML):
        tags = {name.lower().replace(" ", "_"): escape(str(fields[name])) for name in sorted(fields)}
        lines = [
            f"<{root}>",
            *(f"<{tag}>{text}</{tag}>" for tag, text in tags.items()),
            "<errors>",
            *(f"<object><name>{escape(name)}</name><status>{escape(why)}</status></object>" for name, why in errors),
            "</errors>",
            f"</{root}>",
        ]
    else:
        lines = [f"{name}: {fields[name]}" for name in sorted(fields)]
        lines += ["Errors:", *(f"{name}, {why}" for name, why in errors)]
    return "".join(line + "\n" for line in lines).encode("utf-8", "replace")


def summary_headers(media_type: str | None) -> HeaderList:
    """The headers of an answer that is a summary. As in Swift, one that Accept refuses is text that claims to be HTML."""
    return [HTML if media_type is None else (b"Content-Type", media_type.encode())]


def status_line(status: int) -> str:
    """A line such as `404 Not Found`."""
    return f"{status} {reason(status)}"


def late_error(call: Call, error: Exception) -> SwiftError:
    """What a summary says of an error that comes too late for the answer's status. A defect of ours is logged."""
    known = translated(error)
    if known is None:
        log.error("request failed", transaction_id=call.request.transaction_id, exc_info=error)
    return known or SwiftError(500)


async def with_white_space(
    service: Service,
    media_type: str | None,
    work: Callable[[], Awaitable[Response]],
    failure: Callable[[Exception], bytes],
) -> Response:
    """The summary that `work` gives. If that takes long, white space comes before it (see `proxy.slow_answers`)."""
    return await answer_slowly(
        service.store.cluster,
        work,
        summary_headers(media_type),
        failure,
        beginning=XML_DECLARATION if media_type in (XML, TEXT_XML) else b"",
        quiet_s=service.settings.quiet_s_max,
        space=b" ",
        separator=SEPARATOR,
    )


async def with_heartbeat(
    service: Service,
    media_type: str,
    work: Callable[[], Awaitable[Response]],
    failure: Callable[[Exception], bytes],
    separator: bytes = SEPARATOR,
) -> Response:
    """`?heartbeat=on`: 202 and a space at once, a space every few seconds, and then the summary that `work` gives."""
    cluster, quiet_s = service.store.cluster, service.settings.quiet_s_max
    headers = summary_headers(media_type)
    return await answer_at_once(cluster, work, headers, failure, quiet_s=quiet_s, space=b" ", separator=separator)


def says_yes(call: Call, parameter: str) -> bool:
    """Whether a parameter such as `heartbeat` is switched on."""
    return call.parameters.get(parameter, "").lower() in ("true", "1", "yes", "on", "t", "y")

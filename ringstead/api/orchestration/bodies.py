"""The bodies that carry a template or a signal.

Clients send a template, an environment or a file either as text or as parsed JSON. The service takes only text, and
checks its limits. Parsed JSON becomes one line, so a mistake in it is reported by its path.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Final

import orjson

from ringstead.api.core.call import SIGN_IN_BYTES_MAX, Call, Json, parse_body, read_body
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from scheduler.parsing.parser_pool import run_parser
from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.limits import FILES_MAX
from scheduler.stacks.hot.sizes import size_of

BODY_BYTES_MAX: Final = 16 << 20
"""Leaves room for JSON's escapes in the largest source that a stack may have."""
_IN_LOOP_BYTES_MAX: Final = 256 << 10
"""Parsing this much takes 10 ms at worst."""
_ITEMS_MAX: Final = 300_000
"""More than the parameters of a template may have."""
_SPELT_NUMBER: Final = re.compile(rb"[0-9](\.[0-9]++|[eE][-+]?[0-9]++)\s*+[,}\]]")
TAGS_CHARS_MAX: Final = 1 << 16
SETTINGS: Final = ("stack_name", "tags", "timeout_mins", "disable_rollback")
UPDATE_SETTINGS: Final = (*SETTINGS, "clear_parameters", "converge", "id")
_SOURCE: Final = ("template", "files", "environment", "environment_files", "parameters")
_INSTEAD: Final = {
    "template_url": "the controller fetches no URL. Send the text as template, as `openstack stack create -t URL` does",
    "files_container": "send the files themselves in files",
    "adopt_stack_data": "refer to existing resources with external_id",
}


async def stack_body(call: Call, *names: str) -> Fields:
    """Read and parse a body that carries a template.

    Beside the source's fields, it may have only `names`. Raises ApiError.
    """
    content = await read_body(call.request, BODY_BYTES_MAX)
    content_type = call.request.headers.get("content-type", "")
    if len(content) <= _IN_LOOP_BYTES_MAX:
        body = Fields(_parse(content, content_type))
    else:
        body = Fields(await run_parser(_compact, content, content_type, project=call.project, what="the body"))
    for name, advice in _INSTEAD.items():
        if body.values.get(name):
            raise body.wrong(name, f"is not supported: {advice}")
    if body.values.get("template") is None and call.request.method != "PATCH":
        raise body.wrong("template", "is required")
    return body.only(*_SOURCE, *_INSTEAD, *names)


def _parse(content: bytes, content_type: str) -> Json:
    """Parse a body. A number such as 1.10 keeps its spelling in documents and parameters, where it may be meant as text."""
    body = dict(Fields(parse_body(content, content_type)).values)
    if not _SPELT_NUMBER.search(content):
        return body
    try:
        spelt = json.loads(content, parse_float=orjson.Fragment)
    except (ValueError, RecursionError):
        return body
    for name in ("template", "environment", "files"):
        if isinstance(body.get(name), dict):
            body[name] = spelt[name]
    parameters = body.get("parameters")
    if isinstance(parameters, dict):
        for name, value in parameters.items():
            if isinstance(value, float):
                parameters[name] = orjson.dumps(spelt["parameters"][name]).decode()
    return body


def _compact(content: bytes, content_type: str) -> Json:
    """Parse a large body. Its documents become texts again, so that the controller gets few objects."""
    body = _parse(content, content_type)
    for name in ("template", "environment"):
        if body.get(name) and isinstance(body[name], dict):
            body[name] = _text(body[name], name)
    if isinstance(body.get("files"), dict):
        body["files"] = _files(body["files"])
    try:
        orjson.dumps(body)
    except orjson.JSONEncodeError:
        raise ApiError(400, "the body is nested too deeply") from None
    if size_of(body).items > _ITEMS_MAX:
        raise ApiError(400, f"beside its files, the body can have {_ITEMS_MAX:,} items; use smaller parameters")
    return body


def _files(given: Mapping[str, object]) -> dict[str, str]:
    """Return a body's files as texts, by name. Raises ApiError if there are too many."""
    if len(given) > FILES_MAX:
        raise ApiError(400, f"a stack can have {FILES_MAX:,} files; combine some")
    return {name: _text(value, f"files.{name}") for name, value in given.items()}


def source_of(body: Fields) -> StackSource:
    """Return the template, files, environments and parameters of a body. Raises ApiError.

    Beside `environment_files`, clients send their own merge of them as `environment`. That is dropped, as Heat does.
    """
    files = _files(body.part("files", required=False).values)
    environments = body.values.get("environment_files") or []
    if not isinstance(environments, list) or not all(isinstance(name, str) and name in files for name in environments):
        raise body.wrong("environment_files", "must be a list of names from files")
    if not environments and body.values.get("environment"):
        environments = [_text(body.values["environment"], "environment")]
    return StackSource(
        _text(body.values.get("template") or "", "template"),
        files=files,
        environments=tuple(environments),
        parameters=dict(body.part("parameters", required=False).values),
    )


def _text(value: object, name: str) -> str:
    """Return a document as text: as it is, or as JSON if it came parsed. Raises ApiError, which calls it `name`."""
    if not isinstance(value, str | dict):
        raise ApiError(400, f"{name} must be text or a JSON object")
    try:
        return value if isinstance(value, str) else orjson.dumps(value).decode()
    except orjson.JSONEncodeError:
        raise ApiError(400, f"{name} is nested too deeply") from None


def tags_of(fields: Fields, name: str = "tags") -> tuple[str, ...]:
    """Return the tags in a field, which is a list or a text with commas."""
    if isinstance(fields.values.get(name), list):
        return fields.texts(name)
    text = fields.text(name, "", chars_max=TAGS_CHARS_MAX)
    return tuple(tag for tag in text.split(",") if tag)


async def signal_body(call: Call) -> Json:
    """Read the JSON object of a signal. No body and `null` are an empty signal."""
    content = await call.json(SIGN_IN_BYTES_MAX, may_be_empty=True)
    return dict(Fields({} if content is None else content).values)

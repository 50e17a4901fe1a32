"""JSON Patch (RFC 6902), as far as Ironic takes it: `add`, `replace` and `remove`. Pure.

The library jsonpatch applies each step. This file adds Ironic's rules and our limits and messages.
"""

from __future__ import annotations

import copy
from typing import Final

import jsonpatch
from jsonpointer import JsonPointer, JsonPointerException

from ringstead.api.core.call import Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields

DEPTH_MAX: Final = 32
"""How deep a value may be nested. One of some hundred levels could be stored, but not be sent again."""


def check_depth(value: object, levels: int = DEPTH_MAX) -> None:
    """Raise ApiError if a JSON value is nested more than `levels` deep."""
    if isinstance(value, dict | list):
        if not levels:
            raise ApiError(400, f"a value may be nested at most {DEPTH_MAX} levels deep")
        for each in value.values() if isinstance(value, dict) else value:
            check_depth(each, levels - 1)


def changed_by(patch: object, document: Json) -> Json:
    """Apply a patch to a copy of `document`, and return the top-level fields that it touches, with their new values.

    A field that it removes is None. Raises ApiError.
    """
    result = copy.deepcopy(document)
    touched = []
    for step in Fields({"patch": patch}).parts("patch"):
        verb, path, value = _read_step(step)
        # Unescaped here, because the library refuses a `~` that begins no escape.
        words = [word.replace("~1", "/").replace("~0", "~") for word in path.split("/")[1:]]
        field = words[0]
        is_whole_field = len(words) == 1
        # A whole field can be replaced even if it is not there.
        operation = "add" if is_whole_field and verb == "replace" else verb
        pointer = JsonPointer.from_parts(words)
        try:
            jsonpatch.apply_patch(result, [{"op": operation, "path": pointer.path, "value": value}], in_place=True)
        except (jsonpatch.JsonPatchException, JsonPointerException):
            if field in document:  # the caller knows why another field is not there
                raise ApiError(400, f"cannot {verb} {path}: it, or what should hold it, does not exist") from None
        touched.append(field)
    return {name: result.get(name) for name in touched}


def _read_step(step: Fields) -> tuple[str, str, object]:
    """Check one step of a patch, and return its verb, path and value. Raises ApiError."""
    step.only("op", "path", "value")
    verb = step.choice("op", ("add", "replace", "remove"))
    path = step.text("path")
    if not path.startswith("/"):
        raise step.wrong("path", "must begin with a slash")
    if verb != "remove" and "value" not in step:
        raise step.wrong("value", "is required")
    value = step.values.get("value")
    check_depth(value)
    return verb, path, value

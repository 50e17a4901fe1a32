"""JSON Patch (RFC 6902), as far as Ironic takes it: `add`, `replace` and `remove`. Pure."""

from __future__ import annotations

import copy
import re
from typing import Any, Final

from ringstead.api.core.call import Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields

DEPTH_MAX: Final = 32
"""Of a value. One of some hundred levels could be stored, but not be sent again."""
_INDEX: Final = re.compile(r"0|[1-9][0-9]{0,8}")


def check_depth(value: object, levels: int = DEPTH_MAX) -> None:
    if isinstance(value, dict | list):
        if not levels:
            raise ApiError(400, f"a value may be nested at most {DEPTH_MAX} levels deep")
        for each in value.values() if isinstance(value, dict) else value:
            check_depth(each, levels - 1)


def changed_by(patch: object, document: Json) -> Json:
    """The new values of the fields that the patch touches; None for those that it removes. Raises ApiError."""
    result, touched = copy.deepcopy(document), []
    for step in Fields({"patch": patch}).parts("patch"):
        verb, path = step.only("op", "path", "value").choice("op", ("add", "replace", "remove")), step.text("path")
        if not path.startswith("/"):
            raise step.wrong("path", "must begin with a slash")
        if verb != "remove" and "value" not in step:
            raise step.wrong("value", "is required")
        check_depth(value := step.values.get("value"))
        words = [word.replace("~1", "/").replace("~0", "~") for word in path.split("/")[1:]]
        try:
            _apply(result, verb if words[1:] or verb == "remove" else "add", words, copy.deepcopy(value))
        except LookupError:
            if words[0] in document:  # the caller knows why another field is not there
                raise ApiError(400, f"cannot {verb} {path}: it, or what should hold it, does not exist") from None
        touched.append(words[0])
    return {name: result.get(name) for name in touched}


def _apply(parent: Any, verb: str, words: list[str], value: object) -> None:
    for word in words[:-1]:
        parent = parent[_key(parent, word)]
    key = _key(parent, words[-1])
    if verb == "add" and isinstance(parent, list):
        parent.insert(int(key), value)
        return
    if verb != "add":
        parent[key]  # it must exist
    if verb == "remove":
        del parent[key]
    else:
        parent[key] = value


def _key(parent: object, word: str) -> str | int:
    if isinstance(parent, dict):
        return word
    if isinstance(parent, list) and (word == "-" or (_INDEX.fullmatch(word) and int(word) <= len(parent))):
        return len(parent) if word == "-" else int(word)
    raise LookupError(word)

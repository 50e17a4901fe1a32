"""Text as people save it: files that they edit and bodies that they send.

Problem: Windows editors and PowerShell write a byte-order mark before a text, and PowerShell's `>` writes UTF-16. Nobody
sees either, and the parsers of TOML and of lines take the mark for a part of the first word.

Idea: a mark says which encoding follows, so nothing has to be guessed. What has no mark is UTF-8 or refused: legacy code
pages cannot be told apart.
"""

from __future__ import annotations

import json
import tomllib
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Any, Final

from ringstead_common.syntax_errors import explain_duplicate_key, explain_json, explain_toml

UTF16_MARKS: Final = (BOM_UTF16_LE, BOM_UTF16_BE)


class NotText(ValueError):
    """The caller's: bytes that are no UTF-8. The message says in which line, and what to do."""


class BadJson(ValueError):
    """The caller's: invalid JSON. The message names the line and the cause."""


def plain_utf8(data: bytes) -> bytes:
    """The same text in UTF-8 without a mark. What has none, or breaks the encoding that its mark names, stays as it is."""
    if data.startswith(BOM_UTF8):
        return data[len(BOM_UTF8) :]
    if data.startswith(UTF16_MARKS):
        try:
            return data.decode("utf-16").encode()
        except UnicodeDecodeError:
            return data
    return data


def text_of(data: bytes) -> str:
    """The text in a file that somebody may have edited. Raises NotText."""
    plain = plain_utf8(data)
    try:
        return plain.decode()
    except UnicodeDecodeError as error:
        raise NotText(_not_utf8(error)) from error


def toml_document(text: str) -> dict[str, Any]:
    """A TOML text as a dictionary. Raises ValueError, which names the line and the cause."""
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        raise ValueError(explain_toml(text, error)) from error
    except ValueError:
        raise ValueError("a number has too many digits") from None


def json_document(written: str | bytes, *, unique_keys: bool = False) -> Any:
    """A JSON text as a value. Raises BadJson.

    Of two equal keys in one object the last wins, unless `unique_keys` refuses them.
    """
    text = written if isinstance(written, str) else _json_text(written)

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(found := dict(pairs)) < len(pairs):
            raise BadJson(explain_duplicate_key(text))
        return found

    try:
        return json.loads(text, object_pairs_hook=unique if unique_keys else None)
    except RecursionError:
        raise BadJson("it is nested too deeply") from None
    except json.JSONDecodeError as error:
        raise BadJson(explain_json(error)) from None
    except BadJson:
        raise
    except ValueError:
        raise BadJson("a number has too many digits") from None


def _json_text(data: bytes) -> str:
    """JSON starts with ASCII, so its encoding shows even without a mark."""
    try:
        return data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        raise BadJson(_not_utf8(error)) from None


def _not_utf8(error: UnicodeDecodeError) -> str:
    line = error.object.count(b"\n", 0, error.start) + 1
    return f"line {line} is not UTF-8 (byte 0x{error.object[error.start]:02x}); save the file as UTF-8"

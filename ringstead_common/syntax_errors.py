"""Why a JSON or TOML text can't be parsed, in its author's terms. Pure.

Problem: a parser says what it expected and where it gave up. A trailing comma gets "Expecting property name", one line
below the comma.

Idea: the standard library still decides what is valid. After it has refused a text, the characters around its position are
compared with the usual mistakes.

Invariant: a message repeats no value, which may be a secret. It may name a key or a single character.
"""

from __future__ import annotations

import json
import re
import unicodedata
from typing import Final

from ringstead_common.messages import short

_TYPESET: Final = {
    **dict.fromkeys("\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb", '"'),
    **dict.fromkeys("\u00a0\u202f\u2009\u3000", "a plain space"),
    **dict.fromkeys("\u2013\u2014\u2212", "-"),
}
"""Characters from word processors and web pages, and what to write instead."""
_JSON_SPACE: Final = " \t\r\n"
_JSON_TOKEN: Final = r'("(?:[^"\\]++|\\.)*+")(\s*+:)?|[{}]'
_BACKSLASH: Final = "a backslash starts an escape; write \\\\ for a plain backslash"
_FENCE: Final = "remove the ``` lines of Markdown"
_UNCLOSED: Final = "the closing quote is missing"
_TOML_VALUES: Final = (
    (r"(#.*)?$", 'the value is missing; write "" for an empty string'),
    (r"(?i:true|false|yes|no|on|off)\s*(#.*)?$", "write true or false in lower case, or put a string in double quotes"),
    (r"[-+]?\d+([,' ]\d+)+\s*(#.*)?$", "write a number like 1000 or 1.5, without commas or spaces"),
    (r"[-+]?0\d+\s*(#.*)?$", "a number can't have leading zeros"),
    (r"[-+]?(\.\d+|\d+\.)\s*(#.*)?$", "a number needs a digit on each side of the point"),
    (r"[\d.]+ ?[A-Za-z%/]+\s*(#.*)?$", "write a number without a unit, or put a string in double quotes"),
    (r"""[^"'\[{]""", "a string needs double quotes"),
)
"""Patterns for what follows the = of a line that was refused. The first match counts."""


def at(text: str, position: int, cause: str) -> str:
    """The cause with its line and column, both counted from 1."""
    line, column = text.count("\n", 0, position) + 1, position - text.rfind("\n", 0, position)
    return f"line {line}, column {column}: {cause}"


def explain_json(error: json.JSONDecodeError) -> str:
    """The place and cause of an error of `json.loads`."""
    text, position = error.doc, error.pos
    before, rest = text[:position].rstrip(_JSON_SPACE), text[position:]
    if not before and not rest:
        return "it is empty"
    if "escape" in error.msg:
        return at(text, text.rfind("\\", 0, position + 1), _BACKSLASH)
    if error.msg.startswith(("Unterminated string", "Invalid control")):
        return _explain_string(text, position)
    if "trailing comma" in error.msg:  # Python 3.13 and later
        return at(text, position, "remove the trailing comma")
    if before.endswith(",") and rest.startswith(("}", "]")):
        return at(text, len(before) - 1, "remove the trailing comma")
    if not rest:
        return at(text, len(before), "the text ends too early; a closing } or ] is missing")
    if "','" in error.msg and rest[0] in '"{[':
        return at(text, len(before), "a comma is missing")
    if "delimiter" in error.msg and (typeset := _typeset_closing_quote(text, position)):
        return typeset
    return at(text, position, odd_character(rest[0]) or _json_cause(error.msg, before, rest))


def _json_cause(message: str, before: str, rest: str) -> str:
    if rest.startswith(("//", "/*", "#")):
        return "JSON has no comments; remove this one"
    if rest.startswith("```"):
        return _FENCE
    if rest[0] == "'":
        return "write double quotes instead of single quotes"
    if rest.startswith('\\"'):
        return "remove the backslashes before the quotes"
    if not before:
        return "a JSON document starts with { or ["
    if message == "Extra data":
        return "more text follows the end of the document; check the brackets"
    if "':'" in message:
        return "a colon must follow the key"
    if rest[0] == "," and before[-1] in ",[{":
        return "remove the extra comma"
    if "property name" in message:
        return "a key in double quotes is expected"
    if "','" in message:
        if rest[0] in "}]:":
            return "a bracket before this point is missing or of the wrong kind"
        if before[-1].isdigit():
            return "the number is invalid, or a comma is missing; a string needs double quotes"
        return 'a comma or a closing quote is missing; write \\" for a quote inside a string'
    if rest[0] in ",}]":
        return "the value is missing"
    if re.match(r"(?i:true|false|null|none)\b", rest):
        return "write true, false or null, in lower case"
    return "a string needs double quotes"


def explain_duplicate_key(text: str) -> str:
    """The first repeated key of an object. The text must be valid JSON up to that key."""
    objects: list[set[str]] = []
    for token in re.finditer(_JSON_TOKEN, text):
        if token[0] == "{":
            objects.append(set())
        elif token[0] == "}":
            objects.pop()
        elif token[2]:
            if (key := json.loads(token[1])) in objects[-1]:
                return at(text, token.start(), f"the key {short(key)!r} appears twice in one object; keep one")
            objects[-1].add(key)
    raise AssertionError("the parser has seen a repeated key")


def explain_toml(text: str, error: ValueError) -> str:
    """The place and cause of an error of `tomllib.loads`."""
    text = text.replace("\r\n", "\n")
    message, position = _toml_position(text, str(error))
    start = text.rfind("\n", 0, position) + 1
    line = text[start:].partition("\n")[0]
    before, rest = text[:position].rstrip(), line[position - start :]
    if message.startswith(("Unescaped", "Invalid hex", "Escaped character")):
        return at(text, text.rfind("\\", 0, position), f"{_BACKSLASH}, or put the string in single quotes")
    if message.startswith("Expected") and message.endswith("'\""):  # tomllib has searched to the end of the text
        return at(text, text.rfind(message.split('"')[1]), _UNCLOSED)
    if message == "Unterminated string" and text.count('"""') % 2:
        return at(text, text.rfind('"""'), _UNCLOSED)
    if message.startswith(("Illegal character", "Unterminated string", "Found invalid character")):
        return _explain_string(text, position)
    if message.startswith("Cannot "):
        key = re.match(r"\s*([\w.-]+)\s*=", line)
        name = short(key[1]) if key else "this table" if line.lstrip().startswith("[") else "this key"
        return at(text, start, f"{name} is defined twice; keep one")
    if rest and (odd := odd_character(rest[0])):
        return at(text, position, odd)
    if rest.startswith(("//", "/*")) or (rest.startswith(";") and rest.strip() != ";"):
        return at(text, position, "a comment starts with #")
    if message == "Unclosed array":
        return at(text, len(before), "a comma, the closing ] or the quotes around a string are missing")
    return at(text, position, _toml_cause(message, line, before, rest))


def _toml_position(text: str, message: str) -> tuple[str, int]:
    """Before Python 3.14, the position is only in the message."""
    message, _, place = message.rpartition(" (at ")
    if found := re.match(r"line (\d+), column (\d+)", place):
        return message, len(text) - len(text.split("\n", int(found[1]) - 1)[-1]) + int(found[2]) - 1
    return message, len(text.rstrip("\n"))


def _toml_cause(message: str, line: str, before: str, rest: str) -> str:
    if rest.startswith("```"):
        return _FENCE
    if rest.startswith(("<<<<<<<", "=======", ">>>>>>>")):
        return "resolve this merge conflict"
    if message.startswith(("Expected '='", "Invalid statement")):
        return "write a setting as key = value, a table as [name], and a comment after #"
    if message.startswith("Invalid initial character") and before.endswith((",", "{")):
        return "remove the trailing comma" if rest.startswith("}") else "a table in { } must be on one line"
    if message == "Unclosed inline table":
        return "a comma, the closing } or the quotes around a string are missing"
    if message.startswith(("Invalid value", "Expected newline")):
        return _toml_value_cause(message, line, before, rest)
    return short(message[0].lower() + message[1:], 120)


def _toml_value_cause(message: str, line: str, before: str, rest: str) -> str:
    if message == "Invalid value":
        if not before.endswith("=") and re.match(r"$|[\w.-]+\s*=", rest):
            return "the closing ] of the list before this point is missing"
        if rest.startswith((",", "=")):
            return f"this {rest[0]} is extra, or a value is missing before it"
        value = rest
    elif re.match(r"[,;]\s*(#|$)", rest):
        return "remove the trailing comma" if rest[0] == "," else "remove the semicolon"
    elif rest.startswith(",") and before.endswith(('"', "'")):
        return "put a list in [ ]"
    else:
        value = line.partition("=")[2].lstrip() or line.lstrip()
    causes = (cause for pattern, cause in _TOML_VALUES if re.match(pattern, value))
    return next(causes, "the line should end here; check its quotes, and write one setting on each line")


def _explain_string(text: str, position: int) -> str:
    """For a string that has a control character or no end."""
    character = text[position : position + 1]
    if character not in ("", '"', "\r", "\n"):
        return at(text, position, "write \\t instead of a tab" if character == "\t" else odd_character(character))
    end = len(text) if character == '"' else position
    if text[:end].rstrip(" ,]}").endswith('\\"'):
        return at(text, text.rfind("\\", 0, end), _BACKSLASH)
    return _typeset_closing_quote(text, end) or at(text, position, _UNCLOSED)


def _typeset_closing_quote(text: str, end: int) -> str:
    """Explains a string before `end` that opens with a plain quote and closes with a typeset one; else ""."""
    start = max(text.rfind('"', 0, end - 1), text.rfind("\n", 0, end), 0)
    found = re.search("[\u201c\u201d\u2019]", text[start:end])
    return at(text, start + found.start(), odd_character(found[0])) if found else ""


def odd_character(character: str) -> str:
    """Advice for a character that is invisible or looks like another; else ""."""
    if character == "\0":
        return "there is a NUL byte, as in UTF-16; save the file as UTF-8"
    if character == "\r":
        return "lines must end in LF or CR LF, not in CR alone"
    if character == "\ufeff":
        return "remove the invisible byte-order mark (U+FEFF)"
    name = f"U+{ord(character):04X} {unicodedata.name(character, '').lower()}".rstrip()
    if character in _TYPESET:
        return f"write {_TYPESET[character]} instead of {repr(character) if character.isprintable() else name}"
    return "" if character.isprintable() else f"remove the invisible character {name}"

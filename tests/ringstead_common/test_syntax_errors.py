"""The usual mistakes in JSON and TOML."""

from __future__ import annotations

import re

import pytest

from ringstead_common.text import BadJson, json_document, toml_document

JSON_MISTAKES = {
    '"a": 1,': "trailing comma",
    '"a": [1,]': "trailing comma",
    '"a": 1,, "b": 2': "extra comma",
    '"a": 1\n"b": 2': "comma is missing",
    '"a": 1 // why': "no comments",
    "```": "Markdown",
    "# why": "no comments",
    "'a': 1": "instead of single quotes",
    '"a": “hunter2”': "instead of '“'",
    '"a": "hunter2”': "instead of '”'",
    '"a”: "hunter2"': "instead of '”'",
    '\u00a0"a": 1': "no-break space",
    '\u200b"a": 1': "zero width space",
    "a: 1": "key in double quotes",
    '"a" = 1': "colon",
    '"a": hunter2': "needs double quotes",
    '"a": 2012-10-17': "needs double quotes",
    '"a": True': "lower case",
    '"a": ,': "value is missing",
    '"a": "hunter2': "closing quote",
    '"a": "\t"': "tab",
    r'"a": "C:\data"': "backslash",
    r'"a": "C:\users"': "backslash",
    r'"a": "C:\"': "backslash",
    r"\"a\": 1": "remove the backslashes",
    '"a": [1}': "bracket",
    "}}": "follows the end",
    r'"a": {"b": "}"}, "b": 1, "\u0061": 2': "'a' appears twice",
}
TOML_MISTAKES = {
    "a = hunter2": "needs double quotes",
    "a = 10.0.0.1:80": "needs double quotes",
    "a = [hunter2]": "needs double quotes",
    "a = True": "lower case",
    "a = 10 GB": "without a unit",
    "a = 1,5": "without commas",
    "a = 007": "leading zeros",
    "a = .5": "each side",
    "a =": "value is missing",
    "a = 1,": "trailing comma",
    "a = 1;": "semicolon",
    'a = "x", "y"': "list in",
    'a = ["x"': "closing ]",
    "a: 1": "key = value",
    "```": "Markdown",
    "; why": "starts with #",
    "a = 1 // why": "starts with #",
    "first = 2": "first is defined twice",
    "[first]": "table is defined twice",
    'a = "hunter2': "closing quote",
    "a = 'hunter2": "closing quote",
    'a = """hunter2': "closing quote",
    'a = "hunter2”': "instead of '”'",
    "a = hunter2 # “why”": "needs double quotes",
    r'a = "C:\data"': "backslash",
    r'a = "C:\Users"': "backslash",
    "\ufeffa = 1": "byte-order mark",
    "a\0 \0=\0": "UTF-16",
    "<<<<<<< HEAD": "merge conflict",
}


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_mistake_is_named_with_its_line(newline: str):
    """The line is the one to edit, and no value is repeated."""
    for line, cause in JSON_MISTAKES.items():
        with pytest.raises(BadJson, match=rf"^(?!.*hunter2)line 2, column \d+: .*{re.escape(cause)}"):
            json_document(newline.join(["{", line, "}"]), unique_keys=True)
    for line, cause in TOML_MISTAKES.items():
        with pytest.raises(ValueError, match=rf"^(?!.*hunter2)line 2, column \d+: .*{re.escape(cause)}"):
            toml_document(newline.join(["first = 1", line, "last = 1", ""]))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_json_saved_on_windows_is_the_same(encoding: str):
    """A byte-order mark and UTF-16 make no difference."""
    assert json_document('{"größe": 1}'.encode(encoding)) == {"größe": 1}


@pytest.mark.parametrize(
    ("parse", "text"),
    [
        (json_document, '{"a": [1, true, "x\\n"],\n"b": {"c": null}}'),
        (toml_document, "[t]\na = [1, {b = \"x\\n\"}] # c\nd = '''e'''\nf.g = 'h'\n"),
    ],
)
def test_every_damaged_text_gets_a_place_and_a_cause(parse, text: str):
    """The text is cut off, or has another character, at each position."""
    messages = set()
    for index in range(1, len(text)):
        for end in ["", *(each + text[index + 1 :] for each in "\"'\\\n\r\t\0,=[]{}x“ ")]:
            try:
                parse(text[:index] + end)
            except ValueError as error:
                messages.add(str(error))
    assert [each for each in messages if not re.fullmatch(r"line \d, column [1-9]\d*: .{10,}", each)] == []

"""Reads YAML or JSON into plain JSON values, and finds the line of a path.

Problem: a short file can grow huge through aliases, or nest very deeply. And a mistake that is found much later needs its
line.

Idea: values are built straight from libyaml's events, which lets limits stop a file early. They carry no positions: the
text is read again for those. A long text is read again at once, because mistakes may be located in the event loop.

Rejected: `yaml.load`. It is several times slower, accepts duplicate keys, and overflows the stack on deep nesting.

Invariants:
- Keys are always strings. Dates stay strings as in Heat, and so does whatever else JSON has no number for.
- Each use of an alias is charged to the meter at the size of its value.
"""

from __future__ import annotations

import json
import math
import re
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from json.scanner import py_make_scanner  # type: ignore[attr-defined]
from typing import Any, Final

import yaml

from scheduler.stacks.hot.errors import Path, TemplateError, brief, character_advice
from scheduler.stacks.hot.limits import DEPTH_MAX, NODE_BYTES, PARSED_BYTES_MAX, TOO_DEEP, Meter
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.schema import BadProperty

_Loader: Final[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_WORDS: Final = {
    spelling: value
    for words, value in (("yes true on", True), ("no false off", False), ("null ~ ", None))
    for word in words.split(" ")
    for spelling in (word, word.title(), word.upper())
}
_INTEGER: Final = re.compile(r"[-+]?(0b[01]{1,63}|0x[0-9a-fA-F]{1,15}|(?P<octal>0[0-7]{0,20})|[1-9](_?[0-9]){0,17})")
_FLOAT: Final = re.compile(r"([-+]?[0-9]{1,30}\.[0-9]{0,30}|\.[0-9]{1,30})([eE][-+][0-9]{1,2})?")
_INVISIBLE: Final = re.compile("[\u00a0\u00ad\u2000-\u200f\u2028-\u202f\u205f-\u206f\u3000\ufeff]")
_ODD_CHARACTERS_MAX: Final = 1000
_SHORT_CHARS_MAX: Final = 16 << 10
"""Finding the lines of such a text takes 20 ms at most."""
_UNFINISHED: Final = (1 << 32) - 1
_UNMETERED_ITEMS_MAX: Final = 20_000
_TAG: Final = "tag:yaml.org,2002:"
_TEXT_TAGS: Final = {"!", f"{_TAG}str", f"{_TAG}timestamp"}
_TAGS: Final = _TEXT_TAGS | {_TAG + name for name in ("int", "float", "bool", "null", "map", "seq")}


class Document:
    """A parsed YAML or JSON file whose top is a map, in `data`. It gives mistakes their lines. Raises TemplateError."""

    def __init__(self, name: str, text: str, meter: Meter | None = None) -> None:
        self.name = name
        self._text = text.removeprefix("\ufeff")
        pace(len(text))
        if "\0" in text:
            raise TemplateError("the file has NUL characters, as UTF-16 does; save it as UTF-8", name)
        try:
            data = self._parse(meter or Meter(PARSED_BYTES_MAX))
        except BadProperty as error:
            raise TemplateError(str(error), name) from None
        except (yaml.YAMLError, UnicodeError) as error:
            raise self._syntax_error(error) from None
        if not isinstance(data, dict | None):
            raise TemplateError("the file must be a YAML or JSON map of sections (`name: ...`)", name)
        self.data: dict[str, Any] = data or {}
        self._odd_lines = _odd_lines(self._text)
        self._lines = _Lines(self._text) if len(text) > _SHORT_CHARS_MAX else None

    def _parse(self, meter: Meter) -> Any:
        """Return the value of the text, as JSON if it is that, else as YAML."""
        if self._text.lstrip().startswith("{"):
            # It may still be YAML, whose reader also gives the line of a duplicate key.
            with suppress(json.JSONDecodeError):
                return parse_json(self._text, meter)
        reader = Reader(self._text, meter)
        try:
            return reader.document()
        except BadProperty as error:
            raise TemplateError(str(error), self.name, reader.event.start_mark.line + 1) from None

    def _syntax_error(self, error: Exception) -> TemplateError:
        """Turn an error of the YAML parser into one with a line and advice.

        PyYAML's own message is not used: it quotes the line, which may hold a secret.
        """
        if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
            position = getattr(error, "position", 0)
            line = self._text.encode(errors="replace").count(b"\n", 0, position) + 1
            advice = character_advice(self._text_of_line(line), only_invisible=True) or "remove it"
            return TemplateError(f"the file has a control character or is not UTF-8; {advice}", self.name, line)
        index = error.problem_mark.line
        if error.problem == "exceeded maximum nesting depth":  # libyaml's scanner reads ahead of our own limit
            return TemplateError(TOO_DEEP, self.name, index + 1)
        has_tab = "\t" in self._text_of_line(index + 1)
        advice = "indent with spaces, not tabs" if has_tab else "check indentation, quotes and brackets"
        if error.context_mark and error.context_mark.line != index and not has_tab:
            advice += f" from line {error.context_mark.line + 1} on"
        for suspect in (index + 1, index):  # the scanner often stumbles on the line after the cause
            if odd := character_advice(self._text_of_line(suspect), only_invisible=True):
                advice = f"{odd} in line {suspect}"
                break
        return TemplateError(f"this is not valid YAML: {error.problem}; {advice}", self.name, index + 1)

    def _text_of_line(self, number: int) -> str:
        """Return a line, counted from 1, or an empty string if there is no such line."""
        if number <= 0:
            return ""
        start = 0
        for _ in paced(range(number - 1)):
            start = self._text.find("\n", start) + 1
            if not start:
                return ""
        end = self._text.find("\n", start)
        return self._text[start:] if end < 0 else self._text[start:end]

    def line(self, path: Path) -> int:
        """Return the line number of the longest part of a path that is written out.

        It is 0 if no part is, or if the file has only one line.
        """
        if self._lines is None:
            self._lines = _Lines(self._text)
        return self._lines.find(path)

    def error(self, error: BadProperty, *prefix: Any) -> TemplateError:
        """Give a mistake its file and line. An invisible character in that line is named, as the likely cause."""
        path = (*prefix, *error.path)
        line = self.line(path)
        hint = getattr(error, "hint", "")
        odd_advice = self._odd_lines.get(line)
        if odd_advice is not None and odd_advice.lower() not in f"{error} {hint}".lower():
            hint = f"{hint} (in this line, {odd_advice})".strip()
        shown = tuple(error.masks.get(key, key) if isinstance(key, str) else key for key in path)
        found = TemplateError(str(error), self.name, line, shown, hint)
        found.keys = path
        found.cause = error
        return found

    @contextmanager
    def locating(self, *prefix: Any) -> Iterator[None]:
        """Turn a BadProperty from the block into a TemplateError with its line. `prefix` is put before its path."""
        try:
            yield
        except BadProperty as error:
            raise self.error(error, *prefix) from None


def _odd_lines(text: str) -> dict[int, str]:
    """Return advice, by number, for the first lines that have an invisible character."""
    found: dict[int, str] = {}
    if text.isascii():
        return found
    number = 1
    counted = 0
    for match in islice(_INVISIBLE.finditer(text), _ODD_CHARACTERS_MAX):
        number += text.count("\n", counted, match.start())
        counted = match.start()
        found.setdefault(number, character_advice(match[0]))
    return found


def parse_json(text: str, meter: Meter) -> Any:
    """Parse JSON, and charge the meter for the value.

    Raises JSONDecodeError, or BadProperty for JSON that can't be used.
    """
    try:
        decoder = json.JSONDecoder(
            object_pairs_hook=_unique, parse_constant=str, parse_int=plain_value, parse_float=_finite
        )
        # This meter only stops what can't be paid for. The caller's pays for the finished value.
        value = metered_json(text, decoder, Meter(meter.limit_bytes))
        meter.weigh(value)
        json.dumps(value, ensure_ascii=False).encode()  # fails on half of a surrogate pair
    except RecursionError:
        raise BadProperty(TOO_DEEP) from None
    except UnicodeError:
        raise BadProperty("a string has half of a surrogate pair; write the whole character") from None
    return value


def metered_json(text: str, decoder: Any, meter: Meter) -> Any:
    """Decode JSON with a new JSONDecoder. Raises JSONDecodeError and TooLarge.

    The scanner in C keeps the GIL and builds any number of items. So a text that may have many gets the one in Python.
    """
    pace(len(text))
    if sum(map(text.count, ",[{")) > _UNMETERED_ITEMS_MAX:

        def paying(scan: Callable[[str, int], Any]) -> Callable[[str, int], Any]:
            """Wrap a scanner, so that each item is charged to the meter."""

            def scan_item(whole: str, index: int) -> Any:
                meter.spend(NODE_BYTES)
                return scan(whole, index)

            return scan_item

        parse_array = decoder.parse_array
        parse_object = decoder.parse_object
        decoder.parse_array = lambda at, scan: parse_array(at, paying(scan))
        decoder.parse_object = lambda at, strict, scan, *hooks: parse_object(at, strict, paying(scan), *hooks)
        decoder.scan_once = py_make_scanner(decoder)
    return decoder.decode(text)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return the pairs of a JSON object as a map. Raises JSONDecodeError if a key appears twice."""
    found = dict(pairs)
    if len(found) < len(pairs):
        raise json.JSONDecodeError("a key appears twice", "", 0)
    return found


def _finite(text: str) -> float | str:
    """Parse a float. One that would be infinite stays text."""
    number = float(text)
    return number if math.isfinite(number) else text


def plain_value(text: str) -> Any:
    """Return the null, boolean, number or string that a scalar without quotes means in YAML 1.1."""
    if text in _WORDS:
        return _WORDS[text]
    if text[0] > "9":  # no number begins so
        return text
    if match := _INTEGER.fullmatch(text):
        return int(text, 8 if match["octal"] else 0)
    return float(text) if _FLOAT.fullmatch(text) else text


class _Lines:
    """The entries of a text's maps and lists, in the order in which they are written. Entry 0 is the whole.

    keys    a map's key, or None for an item of a list
    ends    the number of the first entry that is not inside this one
    """

    def __init__(self, text: str) -> None:
        self._keys: list[str | None] = []
        self._lines = array("I")
        self._ends = array("I")
        if "\n" in text.strip():
            with suppress(yaml.YAMLError):
                take = _Loader(text).get_event
                take()  # the start of the stream
                take()  # the start of the document
                event = take()
                self._add(None, 0, event, take)

    def _add(self, key: str | None, line: int, event: Any, take: Callable[[], Any]) -> None:
        """Record the entry that begins with `event`, and all entries inside it. `take` gives the next YAML event."""
        pace()
        number = len(self._keys)
        self._keys.append(key)
        self._lines.append(line)
        self._ends.append(_UNFINISHED)
        is_map = isinstance(event, yaml.MappingStartEvent)
        if isinstance(event, yaml.CollectionStartEvent):
            while not isinstance(first := take(), yaml.CollectionEndEvent):
                inner_line = first.start_mark.line + 1
                if is_map:
                    self._add(getattr(first, "value", ""), inner_line, take(), take)
                else:
                    self._add(None, inner_line, first, take)
        self._ends[number] = len(self._keys)

    def find(self, path: Path) -> int:
        """Return the line of as much of the path as is written out."""
        found = 0
        for key in map(str, path):
            inner = self._child(found, key)
            if inner is None:
                break
            found = inner
        return self._lines[found] if found else 0

    def _child(self, parent: int, key: str) -> int | None:
        """Return the number of the entry with this key or index directly inside `parent`, or None."""
        end = min(self._ends[parent], len(self._keys)) if self._keys else 0
        is_index = key.isascii() and key.isdigit() and len(key) < 10
        wanted_index = int(key) if is_index else -1
        number = parent + 1
        index = 0
        while number < end:
            name = self._keys[number]
            if name == key or (name is None and index == wanted_index):
                return number
            number = self._ends[number]
            index += 1
        return None


class Reader:
    """Builds the value of a YAML text. `event` is the last one taken, which gives a mistake its line."""

    def __init__(self, text: str, meter: Meter) -> None:
        self._get_event = _Loader(text).get_event
        self._meter = meter
        self._anchors: dict[str, Any] = {}
        self.event: Any = self._get_event()

    def _take(self) -> Any:
        """Return the next YAML event, and keep it in `event`."""
        self.event = self._get_event()
        return self.event

    def document(self) -> Any:
        """Read the text's only document, and return its value. None for an empty text. Raises BadProperty."""
        if isinstance(self._take(), yaml.StreamEndEvent):
            return None
        value = self._value(self._take(), 0)
        self._take()
        if not isinstance(self._take(), yaml.StreamEndEvent):
            raise BadProperty("a second YAML document begins here; remove the `---`")
        return value

    def scalar(self, event: Any) -> Any:
        """Return the value of a scalar that is written without quotes."""
        return plain_value(event.value)

    def string(self, event: Any) -> Any:
        """Return the value of a key, or of a scalar that is in quotes or a block."""
        return event.value

    def alias(self, event: Any, value: Any) -> Any:
        """Return what stands in the place of an alias whose anchor has this value."""
        return value

    def is_repeat(self, first: Any, second: Any) -> bool:
        """Whether a key that appears twice has the same value, so that nothing is lost."""
        return bool(first == second) and repr(first) == repr(second)  # 1 equals True

    def _value(self, event: Any, depth: int, *, is_key: bool = False) -> Any:
        """Build the value that begins with `event`: an alias, a scalar, a map or a list. Raises BadProperty."""
        kind = type(event)
        self._meter.spend(NODE_BYTES)
        if kind is yaml.AliasEvent:
            if event.anchor not in self._anchors:
                raise BadProperty("this alias has no complete anchor before it; quote a string that begins with `*`")
            self._meter.weigh(self._anchors[event.anchor], depth)
            return self.alias(event, self._anchors[event.anchor])
        if event.tag and event.tag not in _TAGS:
            raise BadProperty("YAML tags are not supported; write `{function: ...}`, or quote a string with `!`")
        if kind is yaml.ScalarEvent:
            is_marked_as_text = event.tag in _TEXT_TAGS if event.tag else event.style
            is_text = is_key or is_marked_as_text
            value = self.string(event) if is_text else self.scalar(event)
        elif depth >= DEPTH_MAX:
            raise BadProperty(TOO_DEEP)
        elif kind is yaml.MappingStartEvent:
            value = self._map(depth + 1)
        else:
            value = []
            while type(item := self._take()) is not yaml.SequenceEndEvent:
                value.append(self._value(item, depth + 1))
        if event.anchor:
            self._anchors[event.anchor] = value
        return value

    def _map(self, depth: int) -> dict[str, Any]:
        """Read the entries of a map up to its end, and apply its `<<` merges. Raises BadProperty."""
        found: dict[str, Any] = {}
        merged: list[Any] = []
        while type(event := self._take()) is not yaml.MappingEndEvent:
            key = self._value(event, depth, is_key=True)
            if not isinstance(key, str):
                raise BadProperty("a key must be a string; quote text with `{{`, or remove one pair of braces")
            value = self._value(self._take(), depth)
            if key in found and not self.is_repeat(found[key], value):
                self.event = event
                raise BadProperty(f"the key {brief(key)} appears twice; remove or rename one")
            if key == "<<" and not getattr(event, "style", ""):
                merged += reversed(value) if isinstance(value, list) else [value]
            else:
                found[key] = value
        if not merged:
            return found
        if not all(isinstance(each, dict) for each in merged):
            raise BadProperty("`<<` merges maps only; write `<<: *anchor`")
        return {key: value for each in (*merged, found) for key, value in each.items()}

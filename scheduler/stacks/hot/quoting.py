"""Puts quotes around the values that are declared as text, before a source is checked and stored.

Problem: without quotes, YAML reads `1.10` as 1.1, `012345` as 5349 and `NO` as false. What was typed is lost before
anybody knows that it is meant for a string.

Idea: read the files once with the place of each such value, follow the declared types, and add the quotes that the user
has left out. Lines keep their numbers.

Rejected: a reader that keeps each value's spelling. Stored sources would then give other values than they did, and healing
a stack would change its passwords. A source that carries its quotes means the same to every release.
"""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

import yaml

from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.document import Reader, metered_json, plain_value
from scheduler.stacks.hot.errors import TemplateError, TooLarge, brief
from scheduler.stacks.hot.inline import INLINE_TYPE
from scheduler.stacks.hot.library import checked_chars
from scheduler.stacks.hot.limits import (
    NESTING_MAX,
    NODE_BYTES,
    PARSED_BYTES_MAX,
    TOO_MUCH,
    WARNINGS_MAX,
    WORK_BYTES_MAX,
    Meter,
)
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.properties import current_name
from scheduler.stacks.hot.references import find_file, registry_base
from scheduler.stacks.hot.registry import Registry, merge_registry
from scheduler.stacks.hot.schema import BadProperty, Property, Schema, Values

_TEXTS: Final = Property("list", items=Property("string"))
_NO_TEXT: Final = Property("any")
_PARAMETERS: Final = {"string": Property("string"), "comma_delimited_list": _TEXTS}
_JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"|(-?[0-9]++(?:[.eE][-+.eE0-9]*+)?)')
_JSON_TEMPLATE: Final = re.compile(r'"template"\s*+:\s*+("(?:[^"\\]++|\\.)*+")')
_ONLY_ESCAPED: Final = re.compile("[\x7f-\x9f\u2028\u2029\ud800-\udfff\ufeff\ufffe\uffff]")
"""What `json.dumps` leaves as it is, but YAML takes only as an escape."""
_VERSION_KEY: Final = "heat_template_version"
_COMPARES_AS_HEAT: Final = re.compile(r"""["'](True|False)["']|=\s*(True|False)\b""")


class Quoted(NamedTuple):
    """A source with its quotes, and what a plan must say about them."""

    source: StackSource
    warnings: tuple[str, ...] = ()


@dataclass(eq=False, slots=True)
class _Unquoted:
    """A value without quotes that would not turn back into its `text`. It stands at `start:end` of its file.

    aliases   the places that refer to it
    """

    text: str
    start: int
    end: int
    is_text: bool = False
    aliases: list[_Unquoted] = field(default_factory=list)


class _Span(NamedTuple):
    """The place of a string in its file. A literal block, which begins with `|`, has its lines unescaped."""

    start: int
    end: int
    is_literal_block: bool = False


class _File(Reader):
    """A file that is read to find its values without quotes. Its `data` has an `_Unquoted` for each of them.

    A file that can't be read has no data: binding reports it.
    """

    def __init__(self, name: str, text: str, meter: Meter) -> None:
        self.name = name
        self.text = text
        self.unquoted: list[_Unquoted] = []
        self.data: dict[str, Any] = {}
        self._spans: dict[str, list[_Span]] = {}
        """The places of the strings that may be templates, by their values."""
        self._embedded: dict[str, _File] = {}
        self._last_string = ""
        self._offset = len(text) - len(text.removeprefix("\ufeff"))
        pace(len(text))
        with suppress(ValueError, RecursionError, yaml.YAMLError):
            self.data = _map(self._read(text[self._offset :], meter))

    def _read(self, text: str, meter: Meter) -> Any:
        """Return the value of the text, as JSON if it is that, else as YAML."""
        if text.lstrip().startswith("{"):
            with suppress(json.JSONDecodeError):
                return self._read_json(text, meter)
            self.unquoted.clear()
        super().__init__(text, meter)
        return self.document()

    def _read_json(self, text: str, meter: Meter) -> Any:
        """Parse JSON, and note the places of its fractions and of the templates in its strings.

        JSON has no words without quotes, but `1.10` is a number there too.
        """
        numbers = (each for each in paced(_JSON_TOKEN.finditer(text)) if each[1])
        fractions = (each for each in numbers if not each[1].lstrip("-").isdigit())

        def fraction(written: str) -> Any:
            """Parse the next number with a fraction or an exponent, and note its place."""
            return self._unquoted_or_value(written, float(written), next(fractions).end())

        data = metered_json(text, json.JSONDecoder(parse_float=fraction), Meter(meter.limit_bytes))
        meter.weigh(data)
        for each in paced(_JSON_TEMPLATE.finditer(text)):
            if _VERSION_KEY in each[1]:
                span = _Span(self._offset + each.start(1), self._offset + each.end(1))
                self._spans.setdefault(json.loads(each[1]), []).append(span)
        return data

    def string(self, event: Any) -> Any:
        """Return the value of a key or quoted scalar. Note its place if it is a template under the key `template`."""
        follows_key = self._last_string == "template"
        self._last_string = event.value
        is_block = event.style == "|"
        # Any other style is written anew, which would drop its anchor.
        if follows_key and _VERSION_KEY in event.value and (is_block or not event.anchor):
            span = _Span(self._offset + event.start_mark.index, self._offset + event.end_mark.index, is_block)
            self._spans.setdefault(event.value, []).append(span)
        return event.value

    def embedded(self, template: object, meter: Meter) -> _File | None:
        """Return the template that this file has as a text or a map. None if the value is anything else."""
        if isinstance(template, dict) and _VERSION_KEY in template:
            part = copy.copy(self)
            part.data = template
            return part
        if not isinstance(template, str):
            return None
        if template not in self._embedded:
            self._embedded[template] = _File(self.name, template, meter)
        return self._embedded[template]

    def scalar(self, event: Any) -> Any:
        """Return the value of a scalar without quotes, or an `_Unquoted` if that value would lose its spelling."""
        value = plain_value(event.value)
        return value if event.tag else self._unquoted_or_value(event.value, value, event.end_mark.index)

    def alias(self, event: Any, value: Any) -> Any:
        """Return the value of an alias. That of an `_Unquoted` gets one of its own, because only one may be text."""
        if not isinstance(value, _Unquoted):
            return value
        repeated = _Unquoted(value.text, self._offset + event.start_mark.index, self._offset + event.end_mark.index)
        value.aliases.append(repeated)
        return repeated

    def is_repeat(self, first: Any, second: Any) -> bool:
        """Accept every key that appears twice. They are left to binding, which compares the real values."""
        return True

    def _unquoted_or_value(self, written: str, value: Any, end: int) -> Any:
        """Return `value` if it turns back into `written`. Else record and return an `_Unquoted` that ends at `end`."""
        end += self._offset
        if value is None or str(value) == written or not self.text.endswith(written, 0, end):
            return value
        self.unquoted.append(_Unquoted(written, end - len(written), end))
        return self.unquoted[-1]

    def with_quotes(self) -> str:
        """Return the text with quotes around the values that are marked. An alias is spelt out if it differs."""
        edited = [each for each in self.unquoted if each.is_text]
        for anchor in paced(self.unquoted):
            edited += [each for each in anchor.aliases if each.is_text != anchor.is_text]
        edits = [(each.start, each.end, f'"{each.text}"' if each.is_text else each.text) for each in edited]
        for old, inner in paced(self._embedded.items()):
            new = inner.with_quotes()
            if new == old:
                continue
            for span in self._spans.get(old, ()):
                written = self.text[span.start : span.end]
                rewritten = _edited_block(written, old, new) if span.is_literal_block else _as_string(written, new)
                edits.append((span.start, span.end, rewritten))
        pieces = []
        position = 0
        for start, end, replacement in paced(sorted(edits)):
            pieces.append(self.text[position:start])
            pieces.append(replacement)
            position = end
        return "".join([*pieces, self.text[position:]])


def _edited_block(written: str, old: str, new: str) -> str:
    """Return the source of a literal block with its value changed from `old` to `new`, which has as many lines."""
    position = written.find("\n") + 1
    pieces = [written[:position]]
    for old_line, new_line in paced(zip(old.split("\n"), new.split("\n"), strict=True)):
        start = written.find(old_line, position)
        if start < 0:
            return written
        pieces += [written[position:start], new_line]
        position = start + len(old_line)
    return "".join([*pieces, written[position:]])


def _as_string(written: str, value: str) -> str:
    """Write a value in double quotes, for JSON and YAML alike. It takes as many lines as `written` did."""
    quoted = json.dumps(value, ensure_ascii=False)
    escaped = _ONLY_ESCAPED.sub(lambda found: f"\\u{ord(found[0]):04x}", quoted)
    return escaped + "\n" * written.count("\n")


def with_quotes(source: StackSource, types: Mapping[str, Schema], stored: Collection[str] = ()) -> Quoted:
    """Quote what is declared as text, except in the files that are named in `stored`. Raises TemplateError."""
    checked_chars(source)
    search = _TextMarker(source, types)
    try:
        search.run()
    except TooLarge:
        raise TemplateError(TOO_MUCH, source.name) from None
    except BadProperty:
        return Quoted(source)  # its registry is malformed, which binding reports with the line
    files = dict(source.files)
    for name, file in search.files.items():
        if name not in stored:
            files[name] = file.with_quotes()
    environments = tuple(
        name if name in files else file.with_quotes()
        for name, file in zip(source.environments, search.environments, strict=True)
    )
    template = source.template if source.name in stored else search.root.with_quotes()
    quoted = replace(source, template=template, files=files, environments=environments)
    return Quoted(quoted, tuple(_differences_from_heat(search, stored)))


def _differences_from_heat(search: _TextMarker, stored: Collection[str]) -> Iterator[str]:
    """Warn if `true` is kept in a source that seems to expect the `True` that Heat makes of it."""
    for file in (search.root, *search.files.values(), *search.environments):
        kept = (each for each in file.unquoted if each.is_text and each.text in ("true", "false"))
        first = next(kept, None)
        if file.name in stored or first is None:
            continue
        texts = paced((search.root.text, *search.source.files.values()))
        if any(map(_COMPARES_AS_HEAT.search, texts)):
            line = file.text.count("\n", 0, first.start) + 1
            yield (
                f"{file.name}:{line}: true and false keep their spelling in a string, but this stack also mentions "
                "True or False, as Heat spells them. If it compares them, spell both sides alike."
            )
        return


def respellings(old: Values, new: Values) -> list[str]:
    """Warn of the parameters whose value an update changes only because its spelling now counts. No value is shown."""
    found = []
    for name, value in paced(new.items()):
        before = old.get(name)
        was = before if isinstance(before, list) else [before]
        now = value if isinstance(value, list) else [value]
        if was != now and was == [_as_yaml_reads(each) for each in paced(now)]:
            found.append(
                f"the parameter {brief(name)} changes: it was read as a number or a boolean, and now keeps its spelling. "
                "To keep the present value, give that value in quotes."
            )
    return found[:WARNINGS_MAX]


def _as_yaml_reads(value: object) -> object:
    """Return the text that a string becomes if YAML reads it without quotes, such as `1.1` for `1.10`."""
    return str(plain_value(value)) if isinstance(value, str) else value


class _TextMarker:
    """Marks the unquoted values of a source that are meant as text. It skips whatever is malformed."""

    def __init__(self, source: StackSource, types: Mapping[str, Schema]) -> None:
        self.source = source
        self.files: dict[str, _File] = {}
        self._types = types
        self._parsing = Meter(PARSED_BYTES_MAX)
        self._work = Meter(WORK_BYTES_MAX)
        self._declared: dict[_File, dict[str, Property]] = {}
        self.root = _File(source.name, source.template, self._parsing)
        self.environments = [
            self._file(each) if each in source.files else _File("environment", each, self._parsing)
            for each in source.environments
        ]

    def run(self) -> None:
        """Mark the values that are meant as text, in the templates and in the environments."""
        own = self._template(self.root, self._registry(), 0)
        for environment in self.environments:
            self._fields(own, environment.data.get("parameters"))
            for declared in self._declared.values():
                self._fields(declared, environment.data.get("parameter_defaults"))

    def _file(self, key: str) -> _File:
        """Return a file of the source, which is read only once."""
        if key not in self.files:
            self.files[key] = _File(key, self.source.files[key], self._parsing)
        return self.files[key]

    def _registry(self) -> Registry:
        """Merge the resource registries of the environments, and return the top stack's."""
        merged: dict[str, Any] = {"resources": {}}
        for environment in self.environments:
            base = registry_base(environment.name, environment.data)

            def key_of(name: str, base: str = base) -> str:
                return find_file(name, base, self.source.files) or name

            merge_registry(merged, environment.data.get("resource_registry"), ("resource_registry",), key_of)
        resources = merged.pop("resources")
        return Registry(merged, list(resources.items()), self._work)

    def _template(self, file: _File, registry: Registry, depth: int) -> dict[str, Property]:
        """Mark the values in a template and in those that it nests. Returns its parameters."""
        if file in self._declared:
            return self._declared[file]
        self._declared[file] = declared = {}
        for name, body in paced(_map(file.data.get("parameters")).items()):
            parameter = _map(body)
            declared[name] = _PARAMETERS.get(str(parameter.get("type")), _NO_TEXT)
            self._mark(declared[name], parameter.get("default"))
            if declared[name].type != "any":
                for constraint in _list(parameter.get("constraints")):
                    self._mark(_TEXTS, _map(constraint).get("allowed_values"))
        for name, body in paced(_map(file.data.get("resources")).items()):
            self._resource(file, registry, name, _map(body), depth)
        self._arguments([file.data.get("resources"), file.data.get("outputs")])
        return declared

    def _resource(self, file: _File, registry: Registry, name: str, body: Values, depth: int) -> None:
        """Mark the properties of a resource that its type declares as text. Follow nested templates and groups' members."""
        written = _map(body.get("properties"))
        if not isinstance(body.get("type"), str) or depth > NESTING_MAX:
            return
        try:
            target, mapped_by = registry.resolve(body["type"], registry.entries(name), self._types)
        except BadProperty:
            return
        reference = target
        if target == INLINE_TYPE:
            template = written.get("template")
            written = _map(written.get("parameters"))
            if inner := file.embedded(template, self._parsing):
                below = registry.below(name, "", self._work)
                self._fields(self._template(inner, below, depth + 1), written)
                return
            reference = str(_map(template).get("get_file"))
            mapped_by = ""
        elif schema := self._types.get(target):
            self._fields(schema.declared_fields(written) or {}, written)
            if schema.member_property:
                member = _map(written.get(schema.member_property))
                self._resource(file, registry.below(name, "", self._work), "0", member, depth + 1)
            return
        referrer = "" if mapped_by else file.name
        if key := find_file(reference, referrer, self.source.files):
            below = registry.below(name, mapped_by, self._work)
            self._fields(self._template(self._file(key), below, depth + 1), written)

    def _fields(self, fields: Mapping[str, Property], written: object) -> None:
        """Mark the values of a map that its fields declare as text."""
        self._mark(Property("map", fields=fields), written)

    def _mark(self, declared: Property, node: object) -> None:
        """Mark the unquoted values within a node that its property declares as text, also in the branches of `if`."""
        self._work.spend(NODE_BYTES)
        if isinstance(node, _Unquoted):
            # A single value stands for a list of one in a parameter.
            node.is_text |= (declared.items or declared).type == "string"
        elif isinstance(node, list):
            if declared.items:
                for each in node:
                    self._mark(declared.items, each)
        elif isinstance(node, dict) and list(node) == ["if"]:
            for each in _list(node["if"])[1:]:
                self._mark(declared, each)
        elif isinstance(node, dict) and declared.has_text_values:
            self._mark(_TEXTS, list(node.values()))
        elif isinstance(node, dict) and declared.fields:
            for key, each in node.items():
                self._work.spend(0 if key in declared.fields else len(declared.fields))
                name = current_name(declared.fields, key)
                if name in declared.fields:
                    self._mark(declared.fields[name], each)

    def _arguments(self, node: object) -> None:
        """Mark what functions put into a text. No type is declared there, so `true` and `false` stay as Heat has them."""
        if not isinstance(node, dict | list):
            return
        pace()
        call = ""
        arguments = None
        if isinstance(node, dict) and len(node) == 1:
            ((call, arguments),) = node.items()
        inserted: list[Any] = []
        if call.startswith("str_replace"):
            inserted = list(_map(_map(arguments).get("params")).values())
        elif call == "list_join":
            for each in _list(arguments)[1:]:
                inserted += _list(each)
        elif call == "repeat":
            loops = _map(_map(arguments).get("for_each"))
            for each in loops.values():
                inserted += _list(each)
        for each in inserted:
            if isinstance(each, _Unquoted) and each.text not in ("true", "false"):
                each.is_text = True
        for each in node.values() if isinstance(node, dict) else node:
            self._arguments(each)


def _map(value: object) -> dict[str, Any]:
    """Return the value if it is a map, else an empty one."""
    return value if isinstance(value, dict) else {}


def _list(value: object) -> list[Any]:
    """Return the value if it is a list, else an empty one."""
    return value if isinstance(value, list) else []

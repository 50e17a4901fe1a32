"""EC2's query protocol: numbered form parameters in, XML out, and the table of actions.

Source: botocore's model of ec2 (2016-11-15) and its `EC2Serializer`.

Invariant: an action can't be declared without its rule and its parameters. Any other parameter is refused before it runs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl

from proxy.s3.xml import DECLARATION, escape
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule

PARAMETERS_MAX: Final = 2000
DEPTH_MAX: Final = 8
NAMESPACE: Final = "http://ec2.amazonaws.com/doc/2016-11-15/"
DONE: Final[Json] = {"return": True}

Handler = Callable[[Call, Fields], Awaitable[Json]]


@dataclass(frozen=True, slots=True)
class Action:
    """`harmless` are parameters that pass with just the value that changes nothing."""

    rule: Rule
    parameters: tuple[str, ...]
    harmless: Mapping[str, object]
    handler: Handler


class Actions(dict[str, Action]):
    def add(self, name: str, rule: Rule, parameters: str = "", **harmless: object) -> Callable[[Handler], Handler]:
        def enter(handler: Handler) -> Handler:
            self[name] = Action(rule, tuple(parameters.split()), harmless, handler)
            return handler

        return enter


def parse_parameters(form: bytes) -> Fields:
    """`Filter.1.Name=a` becomes `{"Filter": [{"Name": "a"}]}`. Raises ApiError."""
    try:
        pairs = parse_qsl(form.decode(), True, errors="strict", max_num_fields=PARAMETERS_MAX)
    except ValueError:
        raise ApiError(
            400, f"parameters must be UTF-8, and there can be at most {PARAMETERS_MAX}", "MalformedQueryString"
        ) from None
    tree: Json = {}
    for name, value in pairs:
        *path, last = name.split(".", DEPTH_MAX)
        node = tree
        for word in path:
            node = node.setdefault(word, {}) if isinstance(node, dict) else node
        if not isinstance(node, dict) or node.setdefault(last, value) != value:
            raise ApiError(400, f"the parameter {name[:64]!a} is given twice", "MalformedQueryString")
    return Fields({name: _with_lists(value) for name, value in tree.items()})


def _with_lists(node: Any) -> Any:
    if not isinstance(node, dict):
        return node
    if all(key.isdecimal() for key in node):
        return [_with_lists(node[key]) for key in sorted(node, key=lambda key: (len(key), key))]
    return {key: _with_lists(value) for key, value in node.items()}


def refuse_changes(given: Fields, **present: object) -> None:
    """Attributes that can't be changed pass with the value that they have. Terraform sends those."""
    for name, value in present.items():
        if name in given and given.part(name).only("Value").text("Value") != as_text(value):
            raise given.wrong(name, f"can't be changed; it is {as_text(value)}")


def render(root: str, content: Json, namespace: str = "") -> bytes:
    """Lists become `item` elements, and None is left out. So is a name that begins with `_`, which is for filters."""
    attribute = f' xmlns="{namespace}"' if namespace else ""
    return f"{DECLARATION}<{root}{attribute}>{_content(content)}</{root}>".encode()


def _content(value: object) -> str:
    if isinstance(value, dict):
        shown = ((name, one) for name, one in value.items() if one is not None and not name.startswith("_"))
        return "".join(f"<{name}>{_content(one)}</{name}>" for name, one in shown)
    if isinstance(value, list):
        return "".join(f"<item>{_content(one)}</item>" for one in value)
    return escape(as_text(value))


def as_text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)

"""Parses a YAQL expression into a tree of calls.

Operators, members and indexes become calls too, and `a.f(b)` becomes `f(a, b)`, so the interpreter knows few kinds of node.
Precedence and escapes follow the grammar of OpenStack's yaql package.

Invariant: an error gives a position, and quotes only names. The expression may have been made from a secret.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from scheduler.stacks.hot.errors import TooLarge, character_advice
from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.schema import BadProperty

CHARS_MAX: Final = 4096
DEPTH_MAX: Final = 48
"""Of the tree. Each operator or method in a chain is a level."""

_TOKEN: Final = re.compile(
    r"""\s*+(?:(?P<number>[0-9]{1,18}(?:\.[0-9]{1,18})?(?![0-9]))
    | (?P<word>[^\W\d]\w*+)
    | (?P<text>"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|`[^`]*+`)
    | (?P<sign>\$(?!\w)|!=|<=|>=|=>|=(?!~)|-(?!>)|[+*/<>.,()\[\]{}])
    | (?P<end>\Z))""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(r"""\\(?:[\\'"abfnrtv]|[0-7]{1,3}|x[0-9a-fA-F]{2}|u(?![dD][89a-fA-F])[0-9a-fA-F]{4})""")
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_BINARY: Final = {
    "or": 1,
    "and": 2,
    **dict.fromkeys(("=", "!=", "<", "<=", ">", ">=", "in"), 4),
    **dict.fromkeys(("+", "-"), 5),
    **dict.fromkeys(("*", "/", "mod"), 6),
}
"""An operator with a higher number binds more tightly."""
_UNARY: Final = {"not": 3, "-": 7, "+": 7}


@dataclass(frozen=True, slots=True)
class Constant:
    """A node that is a number, a string, a boolean or null."""

    value: Any
    depth: int = 0


@dataclass(frozen=True, slots=True)
class Call:
    """A node that applies something to arguments.

    `name` is a function, an operator, or one of `$`, `.`, `[]`, `[list]` and `{}`.
    """

    name: str
    arguments: tuple[Node, ...]
    depth: int


Node = Constant | Call


class _Token(NamedTuple):
    """A piece of an expression. `kind` is the name of its group in `_TOKEN`."""

    kind: str
    text: str
    position: int


def parse(text: str, meter: Meter) -> Node:
    """Parse an expression into its tree. Raises BadProperty."""
    if len(text) > CHARS_MAX:
        raise TooLarge(f"an expression can have {CHARS_MAX:,} characters; pass long values as data", "expression")
    meter.spend(len(text) * NODE_BYTES // 2)
    return _Parser(text).whole()


def _call(name: str, *arguments: Node) -> Call:
    """Make the node of a call. Raises TooLarge if the tree becomes too deep."""
    depth = 1 + max((each.depth for each in arguments), default=0)
    if depth > DEPTH_MAX:
        raise _too_deep()
    return Call(name, arguments, depth)


def _too_deep() -> TooLarge:
    """Make the error for an expression with too many levels."""
    return TooLarge(f"the expression has more than {DEPTH_MAX} levels of operators and calls; split it", "expression")


def _unescaped(literal: str) -> str:
    """Return the value of a string literal: without its quotes, and with escapes decoded unless it is in backticks."""
    content = literal[1:-1]
    if literal[0] == "`":
        return content
    return _ESCAPE.sub(_character, content)


def _character(escape: re.Match[str]) -> str:
    """Return the character that a backslash escape stands for."""
    digits = escape[0][1:]
    if digits.isdigit():
        return chr(int(digits, 8))
    return escape[0].encode().decode("unicode-escape")


class _Parser:
    """A parser by precedence climbing. `_next` is the first token that has not been taken."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._end = 0
        self._open_count = 0
        self._next = self._scan()

    def whole(self) -> Node:
        """Parse the whole text as one expression."""
        node = self._expression(0)
        if self._next.kind != "end":
            raise self._unexpected(self._next.position)
        return node

    def _scan(self) -> _Token:
        """Read the token after the last one that was read. Raises BadProperty if there is no valid one."""
        match = _TOKEN.match(self._text, self._end)
        if match is None:
            rest = self._text[self._end :].lstrip()
            raise self._unexpected(len(self._text) - len(rest))
        self._end = match.end()
        kind = str(match.lastgroup)
        return _Token(kind, match[kind], match.start(kind))

    def _take(self) -> _Token:
        """Consume and return the next token."""
        token = self._next
        self._next = self._scan()
        return token

    def _takes(self, sign: str) -> bool:
        """Consume the next token if it is this sign, and return whether it was."""
        is_next = self._next.text == sign
        if is_next:
            self._take()
        return is_next

    def _require(self, sign: str) -> None:
        """Consume the next token, which must be this sign. Raises BadProperty."""
        if not self._takes(sign):
            raise self._unexpected(self._next.position)

    def _unexpected(self, position: int) -> BadProperty:
        """Make the syntax error for a position in the text."""
        if position >= len(self._text):
            return BadProperty("the expression ends too early; check its brackets and operators", "expression")
        advice = character_advice(self._text[position]) or "it is a mistake, or a part of YAQL that is not supported"
        return BadProperty(f"the expression can't be read at character {position + 1}; {advice}", "expression")

    def _expression(self, weakest: int) -> Node:
        """Parse operands with the operators that bind more tightly than `weakest`."""
        self._open_count += 1
        if self._open_count > DEPTH_MAX:
            raise _too_deep()
        node: Node
        if self._next.text in _UNARY:
            operator = self._take().text
            node = _call(f"unary {operator}", self._expression(_UNARY[operator]))
        else:
            node = self._with_suffixes(self._operand())
        while _BINARY.get(self._next.text, 0) > weakest:
            operator = self._take().text
            node = _call(operator, node, self._expression(_BINARY[operator]))
        self._open_count -= 1
        return node

    def _operand(self) -> Node:
        """Parse a constant, `$`, a function call, a list, a map, or an expression in parentheses."""
        token = self._take()
        match token.kind, token.text:
            case "number", digits:
                return Constant(float(digits) if "." in digits else int(digits))
            case "text", literal:
                return Constant(_unescaped(literal))
            case "word", word if self._takes("("):
                return _call(word, *self._list(")"))
            case "word", word if word not in _BINARY:
                return Constant(_CONSTANTS.get(word, word))
            case "sign", "$":
                return _call("$")
            case "sign", "[":
                return _call("[list]", *self._list("]"))
            case "sign", "{":
                return _call("{}", *self._list("}"))
            case "sign", "(":
                node = self._expression(0)
                self._require(")")
                return node
        raise self._unexpected(token.position)

    def _with_suffixes(self, node: Node) -> Node:
        """Parse the indexes, members and method calls that follow an operand, and apply them to it."""
        while True:
            if self._takes("["):
                node = _call("[]", node, *self._list("]"))
            elif self._takes("."):
                name = self._take()
                if name.kind != "word":
                    raise self._unexpected(name.position)
                if self._takes("("):
                    node = _call(name.text, node, *self._list(")"))
                else:
                    node = _call(".", node, Constant(name.text))
            else:
                return node

    def _list(self, closing: str) -> list[Node]:
        """Parse items up to their closing sign. In braces, each item is a key and a value."""
        items: list[Node] = []
        while not self._takes(closing):
            if items:
                self._require(",")
            items.append(self._expression(0))
            if closing == "}":
                self._require("=>")
                items.append(self._expression(0))
        return items

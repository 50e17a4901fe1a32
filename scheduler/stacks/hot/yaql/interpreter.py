"""Evaluates a parsed YAQL expression.

There are no variables and no definitions, so only a function over a list repeats anything, and each step pays the meter.

Invariant: where the yaql package gives a result, this gives the same one or an error. No error quotes a value.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from scheduler.stacks.hot.errors import BadName, TooLarge, brief, kind_of
from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.schema import BadProperty
from scheduler.stacks.hot.yaql.operations import OPERATIONS, REPEATING, WrongType
from scheduler.stacks.hot.yaql.syntax import Constant, Node

_LAZY: Final = ("$", "and", "or", "coalesce")
_NUMBER_MAX: Final = 1 << 63
_SIGNATURES: Final = {name: inspect.signature(each) for name, each in (OPERATIONS | REPEATING).items()}


def check_names(node: Node) -> None:
    """Refuse an unknown function, or a wrong number of arguments, before any data is known. Raises BadName."""
    if isinstance(node, Constant):
        return
    if node.name not in _LAZY:
        if node.name not in _SIGNATURES:
            problem = f"the YAQL function {brief(node.name)} is not supported; see Templates in the manual"
            raise BadName(problem, "expression")
        try:
            _SIGNATURES[node.name].bind(None, *node.arguments)
        except TypeError:
            raise BadName(f"{node.name} is not supported with this number of arguments", "expression") from None
    for each in node.arguments:
        check_names(each)


def evaluate(node: Node, current: Any, meter: Meter) -> Any:
    """Return the value of a checked expression, in which `$` is `current`. Raises BadProperty."""
    meter.spend(NODE_BYTES)
    if isinstance(node, Constant):
        return node.value
    if node.name == "$":
        return current
    if node.name in _LAZY:
        return _first_decisive(node.name, node.arguments, current, meter)
    operation: Callable[..., Any]
    if node.name in REPEATING:
        operation = REPEATING[node.name]
        values = [evaluate(node.arguments[0], current, meter)]
        arguments = values + [partial(evaluate, each, meter=meter) for each in node.arguments[1:]]
    else:
        operation = OPERATIONS[node.name]
        arguments = values = [evaluate(each, current, meter) for each in node.arguments]
    if node.name not in (".", "[]", "get", "len"):  # these take the same time for any size
        meter.weigh(values)
    try:
        result = operation(meter, *arguments)
    except BadProperty:
        raise
    except WrongType:
        kinds = " and ".join(kind_of(each) if each is not None else "null" for each in values)
        raise BadProperty(f"{_title(node.name)} can't take {kinds}", "expression") from None
    except ZeroDivisionError:
        raise BadProperty("the expression divides by zero", "expression") from None
    except LookupError:
        raise BadProperty(f"{_title(node.name)} finds no such key or item; check the data", "expression") from None
    except (ValueError, OverflowError):
        raise BadProperty(f"{_title(node.name)} can't use the value that it got", "expression") from None
    if isinstance(result, int | float):
        is_in_range = abs(result) < _NUMBER_MAX and math.isfinite(result)
        if not is_in_range:
            raise TooLarge("a number in an expression can have 18 digits", "expression")
    return result


def _first_decisive(name: str, arguments: tuple[Node, ...], current: Any, meter: Meter) -> Any:
    """Evaluate the arguments of `and`, `or` or `coalesce` until one decides, and return that one, or else the last."""
    value = None
    for each in arguments:
        value = evaluate(each, current, meter)
        if name == "coalesce":
            is_decisive = value is not None
        elif name == "or":
            is_decisive = bool(value)
        else:
            is_decisive = not value
        if is_decisive:
            break
    return value


def _title(name: str) -> str:
    """Return what a message calls an operator or function."""
    titles = {".": "a member after `.`", "[]": "an index", "{}": "a map"}
    return titles.get(name, f"`{name.removeprefix('unary ')}`")

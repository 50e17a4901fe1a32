"""Calls an instance's guest.

Invariant: an answer has its declared type and is bounded, whatever the guest sends. Its text is printable, and its
numbers are finite and not negative.
"""

from __future__ import annotations

import json
from dataclasses import asdict, is_dataclass
from enum import Enum
from functools import cache
from types import NoneType
from typing import Any, Final, cast, get_args, get_origin, get_type_hints

from ringstead_common.control_characters import replace_unprintable
from scheduler.drivers.capabilities import program_verbs
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases.guest_protocol import A, GuestCall, ReadLog
from scheduler.parsing.parser_pool import run_linear_parser
from scheduler.pools.links import Pools
from scheduler.records.types import ServerRecord, ServerState

CALL_S_MAX: Final = 60.0
TEXT_CHARACTERS_MAX: Final = 400
ITEMS_MAX: Final = 5000
NUMBER_MAX: Final = {int: 2**62, float: 1e11}
"""A float is a time, and must be one that can be printed."""
_KINDS: Final = {"invalid": ErrorKind.INVALID, "missing": ErrorKind.NOT_FOUND, "exists": ErrorKind.CONFLICT}
_fields_of = cache(get_type_hints)


async def call_guest(pools: Pools, server: ServerRecord | None, call: GuestCall[A]) -> A:
    """Send a call to the guest of an instance's server, and return its checked answer.

    Raises ServiceError, which names no host. It is UNAVAILABLE unless the guest itself has refused.
    """
    if server is None or server.state is not ServerState.ACTIVE:
        state = server.state.value if server else "gone"
        raise ServiceError(ErrorKind.UNAVAILABLE, f"the instance's server is {state}")
    fields = asdict(cast("Any", call))
    given = json.dumps({"verb": type(call).__name__, **fields}).encode()
    try:
        programs = program_verbs(pools.hypervisor(server.pool_id))
        if programs is None:
            raise ServiceError(ErrorKind.UNAVAILABLE, "the instance's server is not on a libvirt host")
        output = await programs.run(server.id, given, CALL_S_MAX)
    except HypervisorError as error:
        problem = "can't run its program" if isinstance(error, Refused) else "does not answer"
        raise ServiceError(ErrorKind.UNAVAILABLE, f"the instance's guest {problem}") from error
    return await run_linear_parser(
        read_answer, call, output, size_bytes=len(output), project=server.project, what="the guest's answer"
    )


def read_answer(call: GuestCall[A], output: bytes) -> A:
    """Parse and check a guest's answer to this call. Raises ServiceError for a refusal, or a malformed answer. Pure."""
    try:
        message = json.loads(output)
        if "error" in message:
            kind = _KINDS.get(message.get("kind"), ErrorKind.UNAVAILABLE)
            raise ServiceError(kind, _checked(message["error"], str))
        if isinstance(call, ReadLog):
            return cast("A", _checked_log(message["answer"], call.line_count))
        return cast("A", _checked(message["answer"], _answer_type(call)))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        raise ServiceError(ErrorKind.UNAVAILABLE, "the instance's guest gave an answer that makes no sense") from None


def _answer_type(call: GuestCall[Any]) -> Any:
    """Return the `A` of the `GuestCall[A]` that the call's class derives from."""
    base = cast("Any", call).__orig_bases__[0]
    return get_args(base)[0]


def _checked_log(text: str, line_count: int) -> str:
    """Return the last lines of a log, with `?` for each unprintable character."""
    lines = text.expandtabs(4).splitlines()[-line_count:]
    return "\n".join(replace_unprintable(line, "?") for line in lines)


def _checked(value: Any, hint: Any) -> Any:
    """Build a value of the type `hint` from parsed JSON. Long texts and lists are cut, and texts are made printable.

    Raises ValueError or TypeError for a value of another type, or a number out of range.
    """
    if hint is NoneType:
        return None
    if hint is str and isinstance(value, str):
        one_line = value[:TEXT_CHARACTERS_MAX].replace("\n", " ").replace("\t", " ")
        return replace_unprintable(one_line, "?")
    if hint is bool and isinstance(value, bool):
        return value
    if hint in NUMBER_MAX and type(value) in (int, float) and 0 <= value <= NUMBER_MAX[hint]:
        return hint(value)
    if get_origin(hint) is tuple and isinstance(value, list):
        item_hint = get_args(hint)[0]
        return tuple(_checked(each, item_hint) for each in value[:ITEMS_MAX])
    if isinstance(hint, type) and issubclass(hint, Enum):
        return hint(value)
    if isinstance(hint, type) and is_dataclass(hint) and isinstance(value, dict):
        fields = {name: _checked(value[name], each) for name, each in _fields_of(hint).items() if name in value}
        return hint(**fields)
    raise TypeError(hint)

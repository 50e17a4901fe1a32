"""The process in which `parser_pool.py` runs a parser, and the messages between the two.

It reads a call from standard input, runs it under limits, and writes the outcome to standard output. Both are pickles,
because both sides are our own code under one user. This is a limit on cost, not a sandbox: programs that may run an
attacker's code go through `images/sandbox.py`.

Invariant: it ends when its standard input does. A running call delays that by no more than its CPU time.
"""

from __future__ import annotations

import io
import os
import pickle
import resource
import signal
import sys
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import IO, Any, Final

MEMORY_BYTES_MAX: Final = 1 << 30
"""The worker's address space, including about 100 MiB of modules."""
RESULT_BYTES_MAX: Final = 64 << 20
"""The controller has to hold the result."""
WORN_KIB: Final = 200 << 10
"""Python gives little memory back. A worker that has been this large is replaced."""
NICENESS: Final = 5
"""The controller renews its lease on the same cores."""


@dataclass(frozen=True)
class Call:
    function: Callable[..., object]
    arguments: tuple[object, ...]
    cpu_s_max: float
    result_bytes_max: int = RESULT_BYTES_MAX


@dataclass(frozen=True)
class Outcome:
    """What a call returned or raised. Without memory enough, it has neither."""

    result: object = None
    error: Exception | None = None
    is_too_large: bool = False
    is_worn: bool = False


class _Pickler(pickle.Pickler):
    """A pickler that also carries read-only mappings, and errors whose constructor takes more than their message."""

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, MappingProxyType):
            return _read_only, (dict(value),)
        if isinstance(value, Exception) and type(value).__module__ != "builtins":
            return _bare_error, (type(value), value.args), vars(value)
        return NotImplemented


def _read_only(values: dict[object, object]) -> Mapping[object, object]:
    return MappingProxyType(values)


def _bare_error(kind: type[Exception], arguments: tuple[object, ...]) -> Exception:
    error = kind.__new__(kind)
    error.args = arguments
    return error


def write_message(file: IO[bytes], message: Call | Outcome) -> None:
    """Write a message in frames of 64 KiB. Other threads get the GIL between them."""
    _Pickler(file, pickle.HIGHEST_PROTOCOL).dump(message)
    file.flush()


def _encode(outcome: Outcome, bytes_max: int = RESULT_BYTES_MAX) -> bytes:
    buffer = io.BytesIO()
    write_message(buffer, outcome)
    if buffer.tell() > bytes_max:
        raise MemoryError
    return buffer.getvalue()


def _is_worn() -> bool:
    """Tell whether this process has been large. `getrusage` would count the parent's memory before the `exec`."""
    with open("/proc/self/status") as status:
        return any(line.startswith("VmHWM:") and int(line.split()[1]) > WORN_KIB for line in status)


def _run(call: Call) -> bytes:
    """Run a call, and return its encoded outcome. Raises MemoryError."""
    try:
        result = call.function(*call.arguments)
        return _encode(Outcome(result=result, is_worn=_is_worn()), call.result_bytes_max)
    except MemoryError:
        raise
    except Exception as error:
        error.add_note("In the parser's process:\n" + "".join(traceback.format_tb(error.__traceback__, limit=-20)))
        return _encode(Outcome(error=error, is_worn=_is_worn()))


def _answer(call: Call) -> bytes:
    """Run a call under its limits. The kernel's SIGPROF ends the process, also inside C code."""
    signal.setitimer(signal.ITIMER_PROF, call.cpu_s_max)
    try:
        return _run(call)
    except MemoryError:
        pass  # Leaving this block frees what the call held.
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    return _encode(Outcome(is_too_large=True, is_worn=True))


def main() -> None:
    os.nice(NICENESS)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    # A library that prints must not disturb the messages.
    outcomes = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    while True:
        try:
            call = pickle.load(sys.stdin.buffer)
        except (EOFError, pickle.UnpicklingError):
            return
        outcomes.write(_answer(call))
        outcomes.flush()
        del call

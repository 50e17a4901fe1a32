"""Reading the fields of an old message."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol, TypeVar

from ringstead.processes.control import Answer, Operation
from scheduler.requests.base import Request
from scheduler.service.service import DEFAULT_PROJECT as DEFAULT_PROJECT

Message = Mapping[str, Any]
Reader = Callable[[Message], Request[Any]]
"""Makes the request that a message stands for."""
A = TypeVar("A")


class Serve(Protocol):
    """Makes an operation of how its message is read and how its answer is written."""

    def __call__(self, read: Callable[[Message], Request[A]], write: Callable[[A], Answer]) -> Operation: ...


def project(message: Message) -> str:
    return text(message, "project") or DEFAULT_PROJECT


def text(message: Message, field: str) -> str:
    return str(message.get(field) or "")


def words(message: Message, field: str) -> tuple[str, ...]:
    return tuple(message.get(field) or ())

"""Bounds the memory that the templates of one project's running operations take together.

Problem: a few lines can bind to 128 MiB, which an operation holds until it ends. That may be for days, and the values of
resources that have not begun are not stored, so no quota counts them.

Idea: while the project's other operations hold too much, an operation binds nothing more, and waits.

Invariant: a project's oldest operation never waits, so they can't wait for each other. Nor does a deletion, which binds
nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from scheduler.errors import ErrorKind, ServiceError
from scheduler.stacks.hot.library import Library
from scheduler.stacks.hot.limits import MIB

T = TypeVar("T")
PROJECT_BYTES_MAX: Final = 256 * MIB
"""More than one stack can take."""
SMALL_BYTES: Final = MIB
"""A top template of this size is always admitted."""


class Binding:
    """The templates that one operation holds. `others` are its project's operations, the oldest first."""

    def __init__(self, others: list[Binding]) -> None:
        self._others = others
        self._libraries: list[Library[Any]] = []

    @property
    def size_bytes(self) -> int:
        return sum(each.size_bytes for each in self._libraries)

    @property
    def has_room(self) -> bool:
        """Whether this operation may bind more: it is its project's oldest, or the others hold little enough."""
        running = list(self._others)  # a thread may call this while the loop changes the list
        if running[0] is self:
            return True
        return sum(each.size_bytes for each in running if each is not self) <= PROJECT_BYTES_MAX

    def hold(self, library: Library[Any]) -> None:
        """Count a bound template until the operation ends. Raises ServiceError, BUSY, if there is no room."""
        if library not in self._libraries:
            if library.size_bytes > SMALL_BYTES:
                self._require_room()
            self._libraries.append(library)

    def nest(self, bind: Callable[[], T]) -> T:
        """Bind a nested stack, which adds to a template that is held. Raises ServiceError, BUSY, if there is no room."""
        self._require_room()
        return bind()

    def _require_room(self) -> None:
        """Raise ServiceError, BUSY, if the project's other operations hold too much memory."""
        if not self.has_room:
            message = f"the project's other stacks in progress hold more than {PROJECT_BYTES_MAX // MIB} MiB of values"
            raise ServiceError(ErrorKind.BUSY, message)


class Bindings:
    """The running operations of one controller, by project."""

    def __init__(self) -> None:
        self._projects: dict[str, list[Binding]] = {}

    @contextmanager
    def operation(self, project: str) -> Iterator[Binding]:
        """Count an operation of the project during the block, and yield the `Binding` that holds its templates."""
        running = self._projects.setdefault(project, [])
        binding = Binding(running)
        running.append(binding)
        try:
            yield binding
        finally:
            running.remove(binding)
            if not running:
                del self._projects[project]

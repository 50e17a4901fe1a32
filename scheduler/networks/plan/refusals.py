"""Records that the plan's values refuse.

The service refuses them too, so only a damaged or edited database has any. One such record must not stop the plan for all
projects. It is left out and reported. Whatever the plan lacks carries no traffic and allows none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

from scheduler.errors import RequestError


class HasId(Protocol):
    @property
    def id(self) -> str: ...


R = TypeVar("R", bound=HasId)
P = TypeVar("P")


@dataclass
class Refusals:
    """`problems` are by the id of the part that is missing or incomplete."""

    problems: dict[str, tuple[str, ...]] = field(default_factory=dict)

    def attempt(self, part_id: str, what: str, build: Callable[[], P]) -> P | None:
        """What `build` returns, or None if a value is refused."""
        try:
            return build()
        except (ValueError, LookupError, RequestError) as error:
            self.problems[part_id] = (*self.problems.get(part_id, ()), f"{what} is not in effect: {error}")
            return None

    def each(self, part_id: str, noun: str, records: Iterable[R], build: Callable[[R], P]) -> tuple[P, ...]:
        """Build a value from each record with `attempt`, and return those that were not refused.

        With an empty `part_id`, each is a part of its own.
        """
        built = []
        for record in records:
            key = record.id
            built.append(self.attempt(part_id or key, f"{noun} {key}", lambda: build(record)))  # noqa: B023
        return tuple(part for part in built if part is not None)

"""A sample of each kind of resource, for the tests that try all requests and routes with another project's resources.

Each module here has a `SAMPLE`. Those tests build servers, volumes and networks themselves: these depend on each other.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from scheduler.records import store
from scheduler.requests.base import Request
from scheduler.sql.database import Database


@dataclass(frozen=True)
class Sample:
    """Lists of fields are separated by spaces, as in tests/scheduler/service/fields.py.

    kind         its name in `scheduler.records.kinds`
    create       makes the request that creates one, from a name and a project
    parameter    its name in the paths of routes
    references   the text fields of requests that refer to one, besides the `name` of its own requests
    plain        its requests' text fields that refer to nothing
    records      instead of `create`, where that needs special hosts: makes its record, and then those that it needs
    """

    kind: str
    create: Callable[[str, str], Request[Any]] | None
    parameter: str
    references: str = ""
    plain: str = ""
    records: Callable[[str, str], Sequence[Any]] | None = None

    async def add(self, ask: Callable[[Any], Awaitable[Any]], database: Database, name: str, project: str) -> str:
        """Give the project one, and return its id."""
        if self.create:
            made = await ask(self.create(name, project))
            return getattr(made, "record", made).id
        records = self.records(name, project)
        await database.transact(lambda connection: [store.add(connection, each) for each in records])
        return records[0].id


def samples() -> list[Sample]:
    """All samples, in the order of their modules' names."""
    return [import_module(f"{__name__}.{each.name}").SAMPLE for each in pkgutil.iter_modules(__path__)]

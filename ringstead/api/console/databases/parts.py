"""Marks the parts of database instances on the cloud's pages, and takes away the actions that would be refused for them.

Problem: an instance's server, volume, port, security group and floating IP are on dozens of pages, which know nothing
of databases.

Idea: a button names its subject in its query, and its route names the action. So one pass over a finished page can ask
the service's own rule, `is_guarded`. A new page is covered without a check of its own.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from ringstead.api.console.cloud.things import database_parts
from ringstead.api.console.frame.routes import Route
from ringstead.api.console.frame.view import Beside, Block, Button, Cell, Facts, Link, Notice, Page, Query, Table
from ringstead.api.console.frame.visit import Visit
from scheduler.records.applications.databases import DatabasePart
from scheduler.requests.guests import CreateConsoleToken
from scheduler.service.request_limits import ITEMS_MAX
from scheduler.transactions.database_parts import is_guarded

_COPIES: Final = "/servers/copies"
"""A part has neither snapshots nor backups of its own."""


async def mark_parts(visit: Visit, routes: Mapping[str, Route], page: Page) -> Page:
    """Return a page with the parts of database instances marked, and without the actions that they refuse."""
    if not routes[visit.path].rule.needs_cloud or visit.path.startswith("/databases"):
        return page
    queries = _heading_queries(page) + _queries_in(page.blocks)
    ids = tuple({str(query.get("name", "")) for query in queries})
    fits_in_request = len(ids) <= ITEMS_MAX
    parts = await database_parts(visit, ids if fits_in_request else None)
    if not parts:
        return page
    return _Marker(parts, routes, visit.admin).page(page)


def _heading_queries(page: Page) -> list[Query]:
    """Return the queries of the page's own buttons and tabs, which name its subject."""
    return [each.query for each in page.buttons] + [each.query for each in page.tabs]


def _queries_in(blocks: Sequence[Block]) -> list[Query]:
    """Return the queries of the blocks' buttons and rows."""
    queries: list[Query] = []
    for block in blocks:
        if isinstance(block, Beside):
            queries += _queries_in(block.blocks)
        if isinstance(block, Facts | Notice | Table):
            queries += [each.query for each in block.buttons]
        if isinstance(block, Table):
            queries += [block.key(item) for item in block.items]
    return queries


def instance_link(part: DatabasePart) -> Link:
    """Return a link to the instance that a part belongs to."""
    text = f"test restore of {part.name}" if part.is_test else part.name
    return Link(text, "/databases/show", {"name": part.instance_id, "project": part.project})


@dataclass(frozen=True)
class _Marker:
    """Rewrites a page for the parts on it. `parts` are by their ids, and `routes` by their paths."""

    parts: Mapping[str, DatabasePart]
    routes: Mapping[str, Route]
    admin: bool

    def page(self, page: Page) -> Page:
        """Return the marked page. If its subject is a part, it begins with a notice that links to the instance."""
        subjects = (self._part(query) for query in _heading_queries(page))
        own = next((part for part in subjects if part), None)
        blocks = self._blocks(page.blocks, is_of_part=own is not None)
        if own:
            details: list[Cell] = [instance_link(own), "The instance has its own backups."]
            blocks.insert(0, Notice("It is a part of a database instance, so change it there", details=details))
        tabs = [each for each in page.tabs if self._offers(each.path, each.query)]
        return replace(page, blocks=blocks, buttons=self._buttons(page.buttons), tabs=tabs)

    def _part(self, query: Query) -> DatabasePart | None:
        """Return the part that a query names, or None if it names something else."""
        return self.parts.get(str(query.get("name", "")))

    def _offers(self, path: str, query: Query) -> bool:
        """Tell whether an action or tab stays. It goes if the query names a part for which the service refuses it."""
        route = self.routes.get(path)
        if route is None or self._part(query) is None:
            return True
        action = route.rule.name
        is_read = route.kind == "page" and action != CreateConsoleToken.action
        return path != _COPIES and not is_guarded(action, is_read=is_read, by_admin=self.admin)

    def _buttons(self, buttons: Sequence[Button]) -> list[Button]:
        """Return the buttons without those that a part would refuse."""
        return [each for each in buttons if self._offers(each.path, each.query)]

    def _blocks(self, blocks: Sequence[Block], *, is_of_part: bool) -> list[Block]:
        """Return the blocks without refused buttons, and with marked tables. A part's own page loses its empty tables."""
        marked: list[Block] = []
        for block in blocks:
            if isinstance(block, Beside):
                marked.append(Beside(self._blocks(block.blocks, is_of_part=is_of_part)))
            elif isinstance(block, Facts | Notice):
                marked.append(replace(block, buttons=self._buttons(block.buttons)))
            elif not isinstance(block, Table):
                marked.append(block)
            elif block.items or not is_of_part:  # "No backups" would mislead
                marked.append(self._table(block, names_owners=not is_of_part))
        return marked

    def _table(self, table: Table[Any], *, names_owners: bool) -> Table[Any]:
        """Return the table without refused actions. With `names_owners`, a column links each part to its instance."""

        def offers(item: object, path: str) -> bool:
            return table.offers(item, path) and self._offers(path, table.key(item))

        def owner(item: object) -> Cell:
            part = self._part(table.key(item))
            return instance_link(part) if part else ""

        columns = dict(table.columns)
        if names_owners and any(map(owner, table.items)):
            columns["Part of database"] = owner
        return replace(table, columns=columns, offers=offers, buttons=self._buttons(table.buttons))

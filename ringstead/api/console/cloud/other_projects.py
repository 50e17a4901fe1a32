"""Tells administrators that what they miss in a list may be in another project. Nobody else may know."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from typing import Any, Final

from ringstead.api.console.cloud import things
from ringstead.api.console.frame.view import Block, Button, Cell, Notice, Table
from ringstead.api.console.frame.visit import Visit
from scheduler.requests.base import Request
from scheduler.service.service import DEFAULT_PROJECT

NAMES_SHOWN: Final = 5


async def with_hint(
    visit: Visit, table: Table[Any], listing: Callable[[str], Request[Sequence[Any]]], plural: str, path: str = ""
) -> list[Block]:
    """The table, below a notice if it is empty and other projects' lists are not.

    With the `path` of an item's page, the notice names the newest items of the command line's project, even above a table
    that is not empty.
    """
    if not visit.admin or not things.scope(visit):
        return [table]
    buttons = [Button(visit.path, {"all": "1"}, "All projects")]
    if path and visit.project != DEFAULT_PROJECT and (found := await visit.ask(listing(DEFAULT_PROJECT))):
        newest = heapq.nlargest(NAMES_SHOWN, (one.record for one in found), key=lambda record: record.created_s)
        more = f"and {len(found) - NAMES_SHOWN:,} more" if len(found) > NAMES_SHOWN else ""
        names: Cell = (*(things.link(record, path) for record in newest), more)
        text = f"The command line's project, {DEFAULT_PROJECT}, has {plural}"
        return [Notice(text, "plain", [names], buttons), table]
    if not table.items and len(await visit.ask(listing(""))) > 0:
        return [Notice(f"Other projects have {plural}", buttons=buttons), table]
    return [table]

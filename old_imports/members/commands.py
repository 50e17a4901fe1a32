"""Functions of 0.2.0's commands that wrote the old messages of the controller's socket, or printed untyped answers."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any

from ringstead.commands.cloud import printing
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.compute.first_boot import take_first_boot
from ringstead.commands.output import print_table
from scheduler.service.service import DEFAULT_PROJECT


def with_first_boot(controller: Controller, options: dict[str, Any]) -> dict[str, Any]:
    """A command's options as a message, with the content of the files that they name. UsageError."""
    message = {key: value for key, value in options.items() if key not in ("ssh_keys", "user_data")}
    found = take_first_boot(controller, options.get("project") or DEFAULT_PROJECT, {"hostname": None, **options})
    if options["ssh_keys"]:
        message |= {"key_pairs": list(found.key_pairs), "public_keys": list(found.public_keys)}
    if found.user_data:
        message["user_data"] = base64.b64encode(found.user_data).decode()
    return message


def table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table; columns named in `right` are numbers."""
    print_table(columns, rows, right=right)


def show_list(
    things: Sequence[Any],
    columns: Mapping[str, str | Callable[[Any], object]],
    *,
    right: Sequence[str] = (),
    as_json: bool,
) -> None:
    """Print a list as JSON or as a table. A column is a function of an item, or one of its keys."""
    cells = {header: itemgetter(cell) if isinstance(cell, str) else cell for header, cell in columns.items()}
    printing.show_list(things, cells, right=right, as_json=as_json)

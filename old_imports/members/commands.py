"""Functions of 0.2.0's commands that wrote the old messages of the controller's socket."""

from __future__ import annotations

import base64
from typing import Any

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.compute.first_boot import take_first_boot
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

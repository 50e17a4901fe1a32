"""Where a machine's node.toml and state are, so that no command has to be told.

Root and the user `ringstead` use /etc and /var/lib; other users use their XDG folders. $RINGSTEAD_NODE names another file.
"""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Final

NODE_VARIABLE: Final = "RINGSTEAD_NODE"
SERVICE_USER: Final = "ringstead"
SYSTEM_FILE: Final = Path("/etc/ringstead/node.toml")
SYSTEM_STATE: Final = Path("/var/lib/ringstead")


def service_user() -> pwd.struct_passwd | None:
    """The user that the package has made, if there is one."""
    try:
        return pwd.getpwnam(SERVICE_USER)
    except KeyError:
        return None


def node_file() -> Path:
    if named := os.environ.get(NODE_VARIABLE):
        return Path(named).absolute()
    user = service_user()
    if os.geteuid() == 0 or (user is not None and os.geteuid() == user.pw_uid):
        return SYSTEM_FILE
    return _xdg("XDG_CONFIG_HOME", ".config") / "node.toml"


def default_state(file: Path) -> Path:
    if file == SYSTEM_FILE:
        return SYSTEM_STATE
    return file.with_name("state") if os.environ.get(NODE_VARIABLE) else _xdg("XDG_STATE_HOME", ".local/state")


def _xdg(variable: str, fallback: str) -> Path:
    named = os.environ.get(variable, "")
    return Path(named if os.path.isabs(named) else os.path.expanduser(f"~/{fallback}")) / "ringstead"

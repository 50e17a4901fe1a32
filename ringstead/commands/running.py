"""Questions for this machine's running processes, by callers that can do without an answer.

Opening the store takes a command most of a second of imports. A running proxy has it open, and answers in milliseconds.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from ringstead.errors import RingsteadError
from ringstead.processes.control_client import Answer, active_controller_path, ask, control_path

PROXY: Final = "proxy-1"
TIMEOUT_S: Final = 3.0


def ask_running(
    data: Path, config: Path | None, process: str, operation: str, timeout_s: float = TIMEOUT_S, **arguments: Any
) -> Answer | None:
    """Ask a process of this machine. Return None if it is down, too slow, refuses, or lacks the operation."""
    try:
        answer = ask(_socket(data, config, process), operation, timeout_s, **arguments)
    except RingsteadError:
        return None
    return None if "error" in answer else answer


def has_cloud(data: Path, config: Path | None) -> bool:
    """Return whether the cluster has a controller, running or not. `config` is the settings file of another service."""
    from ringstead.node.controllers.assignment import Assignment
    from ringstead.one_machine.layout import DataDirectory, load_shape

    if Assignment.read(config.absolute().parent.parent if config else data).peers:
        return True
    if config:
        return config.with_name("controller.toml").exists()
    return load_shape(DataDirectory(data.absolute())).xen


def _socket(data: Path, config: Path | None, process: str) -> Path:
    """Return the path of a process's control socket. Without `config`, `controller` means the active one."""
    if config is None and process == "controller":
        return active_controller_path(data.absolute() / "run")
    if config is None:
        return control_path(data.absolute() / "run", process)
    from ringstead.settings.config_file import load_any

    settings = load_any(config)
    return control_path(settings.socket_dir, settings.title if process.startswith(settings.service) else process)

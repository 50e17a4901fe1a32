"""What the settings of all services share: how one is declared, the common ones, and the writers' numbers."""

# ruff: noqa: RUF009 (`setting` makes dataclass fields, which is what the rule wants)

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, TypeVar

T = TypeVar("T")

_PUBLIC_URL = re.compile(r"https?://(?:[A-Za-z0-9._~-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?/?")

LOG_LEVELS = ("debug", "info", "warning", "error")
PROXY_WRITER_FIRST = 1
PROXY_WRITER_LAST = 999
BACKGROUND_WRITER_FIRST = 1000
"""Daemons: 1000..3583."""
HOST_WRITER_FIRST = 3300
"""The backup workers of a one-machine cluster's hosts count from here."""
API_WRITER = 3400
CONTROLLER_WRITER = 3500
COMMAND_WRITER_FIRST = 3584
COMMAND_WRITER_LAST = 4095
"""Short-lived command lines draw theirs at random from here; no service may be given one of these."""


def setting(
    default: T,
    text: str,
    *,
    minimum: float | None = None,
    maximum: float | None = None,
    choices: tuple[str, ...] = (),
    check: Callable[[T], object] | None = None,
) -> T:
    """A field with its explanation and limits (checked when a file is loaded). `check` raises ValueError."""
    metadata = {"text": text, "minimum": minimum, "maximum": maximum, "choices": choices, "check": check}
    return field(default=default, metadata=metadata)


def check_public_url(url: str) -> None:
    """Refuse what is no scheme and host. Raises ValueError."""
    if url and not _PUBLIC_URL.fullmatch(url):
        raise ValueError(f"{url!r} is not an address; write it like https://store.example.com, without a path")


@dataclass(frozen=True, kw_only=True)
class ServiceConfig:
    service: ClassVar[str] = ""

    name: str = setting("", "The name of this process in logs and `ringstead status`. Empty: the name of the service.")
    ring_file: Path = setting(
        Path("cluster.ring"), "The ring file. Newer rings are stored beside it, so its folder must be writable."
    )
    cluster_key_file: Path = setting(
        Path("cluster.key"),
        "The file with the shared secret that authenticates nodes to each other. It needs at least 32 bytes, and "
        "only its owner may read it.",
    )
    node: str = setting("127.0.0.1", "This machine's address in the ring.")
    socket_dir: Path = setting(Path("run"), "The folder of the Unix sockets that connect this machine's services.")
    log_file: Path | None = setting(None, "The log file, written as JSON lines. Empty: standard error.")
    log_level: str = setting("info", "The lowest level that is logged.", choices=LOG_LEVELS)
    log_file_bytes_max: int = setting(
        16 * 1024**2,
        "At this size the log file is rotated to FILE.1, replacing the previous one. Bytes.",
        minimum=64 * 1024,
    )

    @property
    def title(self) -> str:
        return self.name or self.service

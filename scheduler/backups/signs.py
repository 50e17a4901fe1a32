"""What shows that a guest has booted, or that it will not. Pure.

The serial console is the guest's own text, so only our words for it are ever shown.
"""

from __future__ import annotations

import re
from typing import Final

TOOLS: Final = "its guest agent answered"
_ESCAPE: Final = re.compile(rb"\x1b\[[0-9;?]{0,20}[A-Za-z]")
_UP: Final = (
    (re.compile(rb"(?<!Last) login: "), "its serial console showed a login prompt"),
    (re.compile(rb"Cloud-init v\. \S{1,80} finished"), "its serial console showed that cloud-init finished"),
    (re.compile(rb"Reached target (multi-user|Multi-User)"), "its serial console showed systemd's multi-user target"),
    (re.compile(rb"GUEST READY"), "its serial console showed that the demo guest is ready"),
)
_DOWN: Final = (
    (re.compile(rb"Kernel panic - not syncing"), "its serial console showed a kernel panic"),
    (re.compile(rb"You are in emergency mode|Entering emergency mode"), "its serial console showed emergency mode"),
    (re.compile(rb"\(initramfs\) |grub rescue> "), "its serial console showed a rescue shell"),
)


def sign_of_life(tools: str, console: bytes) -> str:
    """The evidence that a guest is up; empty if there is none. `tools` is as in `GuestFacts`."""
    return TOOLS if tools else _first(_UP, console)


def sign_of_failure(console: bytes) -> str:
    """The evidence that its boot has failed; empty if there is none."""
    return _first(_DOWN, console)


def _first(signs: tuple[tuple[re.Pattern[bytes], str], ...], console: bytes) -> str:
    plain = _ESCAPE.sub(b"", console)
    return next((words for pattern, words in signs if pattern.search(plain)), "")

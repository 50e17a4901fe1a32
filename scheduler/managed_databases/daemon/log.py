"""One log for the daemon and the engine, on the volume, which only root can open.

Problem: the engine logs statements that fail or are slow, and a client's statement can hold a password.

Idea: every reader gets whole entries, and none that sets a password. The engine appends to the file itself: through a
pipe, long entries of two sessions could be mixed, and a stalled daemon would stall the engine.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

SIZE_BYTES_MAX: Final = 8 << 20
READ_BYTES_MAX: Final = 128 << 10
"""Even as JSON escapes, this fits into an answer."""
_ENTRY: Final = re.compile(r"^[^\t\n].*(?:\n\t.*)*", re.MULTILINE)
_SECRET: Final = re.compile(
    r"(?i)password(?! authentication failed| assigned\.)|SCRAM-SHA-256\$|PRIVATE KEY|key-secret"
)
_HEAD: Final = re.compile(r"[^\n]*?\b[A-Z]+:  ")
_QUOTED_TOKEN: Final = re.compile(r'(?s) at or near ".*')


def without_secrets(text: str) -> list[str]:
    """Split a log into entries, and hide the text of those that may contain a password or key.

    Lines that begin with a tab continue an entry. The token that a syntax error quotes is cut off too.
    """
    entries = []
    for entry in _ENTRY.findall(text):
        if secret := _SECRET.search(entry):
            head = _HEAD.match(entry, endpos=secret.start())
            time_and_level = head[0] if head else ""
            entry = f"{time_and_level}(not shown: it may contain a password)"
        entries.append(_QUOTED_TOKEN.sub("", entry))
    return entries


class Log:
    def __init__(self, path: Path) -> None:
        self._path = path

    def open(self) -> IO[bytes]:
        """Open the file for appending, without a buffer."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        return open(descriptor, "ab", buffering=0)

    def write(self, text: str) -> None:
        """Append an entry of the daemon, with the time. A failure to write is ignored."""
        prefix = time.strftime("%F %T UTC ringstead: ", time.gmtime())
        with suppress(OSError), self.open() as file:
            file.write(f"{prefix}{text}\n".encode(errors="replace"))

    def size_bytes(self) -> int:
        return self._path.stat().st_size if self._path.exists() else 0

    def entries(self, since_bytes: int = 0) -> list[str]:
        """Return the latest entries after this offset in the file, without secrets."""
        return without_secrets(self._tail(since_bytes).decode(errors="replace"))

    def last_lines(self, count: int) -> str:
        """Return the last lines as one text, without secrets."""
        if count <= 0:
            return ""
        lines = "\n".join(self.entries()).splitlines()
        return "".join(f"{line}\n" for line in lines[-count:])

    def trim(self) -> None:
        """Cut a file that is too large down to the end that readers get. Entries that are written meanwhile can be lost."""
        if self.size_bytes() > SIZE_BYTES_MAX:
            kept = self._tail(0)
            with self.open() as file:
                file.truncate(0)
                file.write(kept)

    def _tail(self, since_bytes: int) -> bytes:
        """Return the file from this offset on. If that exceeds READ_BYTES_MAX, return only the whole lines at its end."""
        size_bytes = self.size_bytes()
        if not size_bytes:
            return b""
        start = max(since_bytes, size_bytes - READ_BYTES_MAX)
        with self._path.open("rb") as file:
            file.seek(start)
            tail = file.read(READ_BYTES_MAX)
        if start == since_bytes:
            return tail
        _, _, whole_lines = tail.partition(b"\n")
        return whole_lines

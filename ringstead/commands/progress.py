"""The line on standard error with which a command shows the progress of slow work."""

from __future__ import annotations

import shutil
import sys
import time
from typing import Final, Self

import click

from ringstead.commands.output import print_note, safe_text

ERASE_LINE: Final = "\r\x1b[K"
_SECONDS_WIDTH: Final = 10
"""The room for the seconds that follow the line on a terminal."""


class Progress:
    """One line that is rewritten on a terminal, and printed when it changes elsewhere.

    As a context manager, it erases the line at the end.

    quiet          show no line, as with `--json`. Notes are still printed
    fit            escape the line's control characters, and cut it to the terminal's width
    timed          on a terminal, the seconds since the beginning follow the line
    on_interrupt   the note for Ctrl-C, which should say whether the work goes on
    """

    def __init__(self, *, quiet: bool = False, fit: bool = False, timed: bool = True, on_interrupt: str = "") -> None:
        self.began = time.monotonic()
        self.on_interrupt = on_interrupt
        self._quiet = quiet
        self._fit = fit
        self._timed = timed
        self._shown = ""
        self._noted: set[tuple[str, str]] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.clear()
        if isinstance(error, KeyboardInterrupt) and self.on_interrupt:
            print_note(self.on_interrupt)

    @property
    def is_on_terminal(self) -> bool:
        """Whether the line is rewritten in place, so that it may change often."""
        return sys.stderr.isatty()

    def show(self, line: str) -> None:
        """Replace the line. Outside a terminal, print it if it differs from the last one."""
        if self._quiet:
            return
        if self._fit:
            line = safe_text(line)
        if self.is_on_terminal:
            if self._fit:
                line = line[: shutil.get_terminal_size().columns - _SECONDS_WIDTH]
            if self._timed:
                line += f"  {time.monotonic() - self.began:.0f} s"
            if line != self._shown:
                click.echo(ERASE_LINE + line, nl=False, err=True)
        elif line != self._shown:
            click.echo(line, err=True)
        self._shown = line

    def log(self, line: str) -> None:
        """Print a line that stays, such as a finished step, unless `quiet`. Control characters are escaped."""
        if not self._quiet:
            self.clear()
            click.echo(safe_text(line), err=True)

    def note(self, text: str, label: str = "note") -> None:
        """Print a remark that stays, even if `quiet`. It is wrapped, never cut."""
        self.clear()
        print_note(text, label)

    def note_once(self, text: str, label: str = "note") -> None:
        """Print a remark like `note`, unless this method has printed it already."""
        if (label, text) not in self._noted:
            self._noted.add((label, text))
            self.note(text, label)

    def clear(self) -> None:
        """Erase the line from a terminal."""
        if self._shown and self.is_on_terminal:
            click.echo(ERASE_LINE, nl=False, err=True)
            self._shown = ""

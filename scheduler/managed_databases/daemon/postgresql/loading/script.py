"""Splits the SQL that pg_dump writes into statements and the data of COPY. Pure.

Problem: psql runs a whole dump as one user, obeys its shell commands, and names only the line of an error.

Idea: read it here, by psql's rules for quotes, comments, parentheses and the bodies of functions.

Invariants:
- No text inside a name, a string or a comment is taken for a statement or for one of its words.
- Memory holds one statement and one piece, however long a table is.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError

STATEMENT_BYTES_MAX: Final = 64 << 20
"""A guest of 512 MiB has room for a few copies. The rows of COPY have no limit."""
_DATA_HEAD_TOKENS: Final = 4
"""Of a statement that carries rows, only the first words matter."""

_WORD: Final = r"[A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*"
_NAME: Final = rf'(?:{_WORD}|(?:"[^"]*")+)'
_TOKEN: Final = re.compile(
    rf"""(?P<comment>--[^\n]*|/\*.*?\*/)
    |(?P<text>[eE]'(?:[^'\\]++|\\.|'')*+'|(?:'[^']*')+|(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?P=tag))
    |(?P<name>{_NAME}(?:\.{_NAME})*)
    |\d+|\S""",
    re.VERBOSE | re.DOTALL,
)
_BARE_WORD: Final = re.compile(_WORD)
_MARK: Final = re.compile(
    rb"""[();"']|--|/\*|(?<![\w$\x80-\xff])(?:
        [eE]'|\$(?:[A-Za-z_\x80-\xff][\w\x80-\xff]*)?\$|(?<!\.)(?i:begin\s+atomic|case|end)(?![\w$\x80-\xff]))""",
    re.VERBOSE,
)
_ESCAPED_REST: Final = re.compile(rb"(?:[^'\\]++|\\.|'')*+'", re.DOTALL)
_COMMENT_MARK: Final = re.compile(rb"/\*|\*/")
_SPACE: Final = re.compile(rb"[\s;]*")
_BOUNDARY: Final = re.compile(r"-- PostgreSQL database (?:cluster )?dump( complete)?")
_HEADING: Final = re.compile(
    r"-- (?:Data for )?Name: (.*); Type: ([A-Z ]+); Schema: (.*); Owner: (.*?)(?:; Tablespace: .*)?"
)
_IGNORED_COMMANDS: Final = ("\\restrict", "\\unrestrict", "\\encoding")
_COPY_END: Final = b"\n\\.\n"
_CUT_OFF: Final = "the dump is cut off; make or copy it again"


@dataclass(frozen=True)
class Statement:
    """One statement, without its semicolon. `subject` and `owner` are from pg_dump's comment above it, if there is one."""

    text: str
    subject: str = ""
    owner: str = ""

    @cached_property
    def _matches(self) -> list[re.Match[str]]:
        """Its tokens without comments, as matches. Of an INSERT or SELECT, only the first few."""
        carries_rows = self.text[:6].upper() in ("INSERT", "SELECT")
        found = []
        for match in _TOKEN.finditer(self.text):
            if not match["comment"]:
                found.append(match)
            if carries_rows and len(found) == _DATA_HEAD_TOKENS:
                break
        return found

    @cached_property
    def tokens(self) -> list[str]:
        """The statement's tokens as written. A qualified name is one."""
        return [match[0] for match in self._matches]

    @cached_property
    def words(self) -> list[str]:
        """The statement's tokens, with bare words in upper case, `name` for other names, and `text` for a string.

        The other names are those that are quoted or qualified.
        """
        return [_word(match) for match in self._matches]

    @cached_property
    def _shape(self) -> str:
        """Its `words`, each followed by a space."""
        return " ".join(self.words) + " "

    def begins(self, pattern: str) -> bool:
        """Tell whether its first `words`, joined by spaces, match a regular expression."""
        return re.match(f"(?:{pattern}) ", self._shape) is not None

    def replaced(self, index: int, token: str) -> str:
        """Return its text with another token at this index."""
        start, end = self._matches[index].span()
        return self.text[:start] + token + self.text[end:]

    def before(self, index: int) -> str:
        """Return its text up to the token at this index."""
        return self.text[: self._matches[index].start()]


@dataclass(frozen=True)
class Switch:
    """The following statements are for this database. None after a dump's end: the next one may name none."""

    database: str | None


def _word(match: re.Match[str]) -> str:
    """Return a token as `Statement.words` has it."""
    if match["text"]:
        return "text"
    if match["name"] and not _BARE_WORD.fullmatch(match[0]):
        return "name"
    return match[0].upper()


def name_of(token: str) -> str:
    """Return the name that an unqualified identifier stands for."""
    if token.startswith('"'):
        return token[1:-1].replace('""', '"')
    return re.sub("[A-Z]+", lambda letters: letters[0].lower(), token)


def _database_of(argument: str) -> str:
    """Return the database in the argument of `\\connect`. pg_dump writes an unusual name as a connection string."""
    argument = argument.removeprefix("-reuse-previous=on ")
    name = name_of(argument) if argument.startswith('"') else argument
    if quoted := re.fullmatch(r"dbname='(.*)'", name):
        return re.sub(r"\\(.)", r"\1", quoted[1])
    return name.removeprefix("dbname=")


def _statement_end(buffer: bytes, at: int) -> int | None:
    """Find the semicolon of the statement that begins here. None if the buffer ends before it."""
    parenthesis_depth = 0
    body_depth = 0
    while found := _MARK.search(buffer, at):
        mark = found[0].lower()
        at = found.end()
        if mark == b";":
            if parenthesis_depth <= 0 and not body_depth:
                return found.start()
        elif mark in (b"(", b")"):
            parenthesis_depth += 1 if mark == b"(" else -1
        elif mark.startswith(b"begin"):
            body_depth += 1
        elif mark in (b"case", b"end"):
            if body_depth:
                body_depth += 1 if mark == b"case" else -1
        else:
            closed_at = _closed_at(buffer, at, found[0])
            if closed_at is None:
                return None
            at = closed_at
    return None


def _closed_at(buffer: bytes, at: int, opening: bytes) -> int | None:
    """Find the end of the string, name or comment that was opened just before `at`."""
    if opening in (b"e'", b"E'"):
        rest = _ESCAPED_REST.match(buffer, at)
        return rest.end() if rest else None
    if opening == b"/*":
        depth = 1
        for mark in _COMMENT_MARK.finditer(buffer, at):
            depth += 1 if mark[0] == b"/*" else -1
            if not depth:
                return mark.end()
        return None
    closing = b"\n" if opening == b"--" else opening
    found_at = buffer.find(closing, at)
    return None if found_at < 0 else found_at + len(closing)


class Script:
    """One or more dumps in a row. After a statement `COPY ... FROM stdin`, the caller reads `copy_data` to its end.

    read_bytes        how far it has been read
    dump_count        how many dumps had pg_dump's last line
    copied_row_count  the rows of the last `copy_data`
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._buffer = b""
        self._at = 0
        self._dropped_bytes = 0
        self._is_exhausted = False
        self._open_dump_count = 0
        self._subject = ""
        self._owner = ""
        self.dump_count = 0
        self.copied_row_count = 0

    @property
    def read_bytes(self) -> int:
        """How many bytes of the script have been consumed."""
        return self._dropped_bytes + self._at

    def __iter__(self) -> Iterator[Statement | Switch]:
        """Yield each statement, and a Switch wherever the database changes.

        Raises GuestError if the script is cut off, or has a command of psql that pg_dump does not write.
        """
        while self._skip_space():
            if self._buffer.startswith(b"--", self._at):
                yield from self._read_comment(self._line())
            elif self._buffer.startswith(b"\\", self._at):
                yield from self._read_command(self._line())
            elif self._buffer.startswith(b"/*", self._at):
                self._skip_block_comment()
            else:
                yield self._statement()
        if self._open_dump_count:
            raise GuestError(_CUT_OFF, "invalid")

    def copy_data(self) -> Iterator[bytes]:
        """Yield the rows that follow a COPY statement, in pieces of any length."""
        self._line()
        self.copied_row_count = 0
        self._fill(len(_COPY_END))
        if self._buffer.startswith(_COPY_END[1:], self._at):
            self._at += len(_COPY_END) - 1
            return
        while (found_at := self._buffer.find(_COPY_END, self._at)) < 0:
            # The last bytes wait for the next piece, because they may begin the end mark.
            yield self._take_rows(max(self._at, len(self._buffer) - len(_COPY_END)))
            self._extend()
        yield self._take_rows(found_at + 1)
        self._at = found_at + len(_COPY_END)

    def _take_rows(self, end: int) -> bytes:
        """Consume and return the data of COPY up to this offset in the buffer, and count its rows."""
        rows = self._buffer[self._at : end]
        self._at = end
        self.copied_row_count += rows.count(b"\n")
        return rows

    def _read_comment(self, line: str) -> Iterator[Switch]:
        """Note the object and owner that a comment of pg_dump names. Yield a Switch if the comment ends a dump."""
        if "Name: " in line:
            self._forget_heading()
        if heading := _HEADING.fullmatch(line):
            name, kind, schema, owner = heading.groups()
            qualified = name if schema == "-" else f"{schema}.{name}"
            self._subject = f"{kind.lower()} {qualified}"
            # A name can imitate the rest of this line.
            is_unambiguous = line.count("; Owner: ") == 1 and "; Tablespace: " not in line
            self._owner = owner if is_unambiguous else ""
        elif boundary := _BOUNDARY.fullmatch(line):
            self._forget_heading()
            is_end = bool(boundary[1])
            if not is_end:
                self._open_dump_count += 1
            elif self._open_dump_count:
                self._open_dump_count -= 1
                self.dump_count += 1
                yield Switch(None)

    def _forget_heading(self) -> None:
        """Let the next statements have no subject and no owner."""
        self._subject = ""
        self._owner = ""

    def _read_command(self, line: str) -> Iterator[Switch]:
        r"""Yield a Switch for psql's `\connect`. Other commands are skipped if they are harmless, and refused otherwise."""
        command, _, argument = line.partition(" ")
        if command in ("\\connect", "\\c"):
            yield Switch(_database_of(argument.strip()))
        elif command not in _IGNORED_COMMANDS:
            raise GuestError(
                f"the dump has psql's command {command[:40]}, which pg_dump does not write; remove it", "invalid"
            )

    def _skip_block_comment(self) -> None:
        while (end := _closed_at(self._buffer, self._at + 2, b"/*")) is None:
            self._extend()
        self._at = end

    def _statement(self) -> Statement:
        """Consume and return the next statement."""
        while (end := _statement_end(self._buffer, self._at)) is None:
            self._extend()
        text = self._buffer[self._at : end]
        self._at = end + 1
        if b"\0" in text:
            raise GuestError("the dump is damaged: a statement has a null byte", "invalid")
        return Statement(text.decode(errors="surrogateescape"), self._subject, self._owner)

    def _line(self) -> str:
        """Consume the rest of the line, and return it without its line break."""
        while (end := self._buffer.find(b"\n", self._at)) < 0:
            self._extend()
        line = self._buffer[self._at : end]
        self._at = end + 1
        return line.decode(errors="surrogateescape")

    def _skip_space(self) -> bool:
        """Go to the next statement, command or comment, and tell whether there is one."""
        while True:
            space = _SPACE.match(self._buffer, self._at)
            assert space
            self._at = space.end()
            if self._at + 1 < len(self._buffer):  # two bytes tell a comment from a statement
                return True
            if not self._read_piece():
                return self._at < len(self._buffer)

    def _fill(self, length: int) -> None:
        """Read pieces until the buffer has so many unread bytes, or the script ends."""
        while len(self._buffer) - self._at < length and self._read_piece():
            pass

    def _extend(self) -> None:
        """Read another piece. Raises GuestError if there is none, or if the unfinished statement is too long."""
        if len(self._buffer) - self._at > STATEMENT_BYTES_MAX:
            raise GuestError(
                f"a statement has over {STATEMENT_BYTES_MAX >> 20} MiB; make the dump without --inserts", "invalid"
            )
        if not self._read_piece():
            raise GuestError(_CUT_OFF, "invalid")

    def _read_piece(self) -> bool:
        """Append the next piece, and tell whether there was one. The script ends with a line break in any case."""
        if self._is_exhausted:
            return False
        piece = next(self._pieces, None)
        self._is_exhausted = piece is None
        self._dropped_bytes += self._at
        self._buffer = self._buffer[self._at :] + (b"\n" if piece is None else piece)
        self._at = 0
        return True

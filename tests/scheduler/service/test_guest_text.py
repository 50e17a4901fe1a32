"""What guests write reaches people as text, and terminals only as harmless sequences."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.service.compute.guest_text import TerminalFilter, plain_text

PARTS = [
    b"\x1b",
    b"[",
    b"]",
    b"P",
    b"\\",
    b"\x07",
    b"52;c;",
    b"?",
    b"1",
    b"m",
    b"t",
    b"c",
    b"\xc2",
    b"\x9b",
    b"\r",
    b"\n",
]
PIECES = st.lists(st.lists(st.sampled_from(PARTS), max_size=6).map(b"".join) | st.binary(max_size=3), max_size=8)


def test_a_log_is_plain_text() -> None:
    """Colours, titles, direction marks and carriage returns go; what a return would overwrite stays visible."""
    written = "\x1b[32mOK\x1b[0m\tZürich\r\n\x1b]0;title\x07a\rb\u202e\0\r\r\n".encode() + b"\xff"
    assert plain_text(written) == "OK\tZürich\na\nb\n\ufffd"


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("\x1b[1;31mred\x1b[m\x1b[2J\x1b[3;4H\x1b[?25l\r\n\b", None),
        ("a\x1b]52;c;ZWNobw==\x07b\x1b]0;title\x1b\\c", "abc"),
        ("a\x1bP$qm\x1b\\\x1b[21t\x1b[c\x1bc\x05\x1b[?1000h\x1b[5ib", "ab"),
        ("\x9d0;title\x9c", "0;title"),
    ],
)
def test_a_terminal_gets_only_harmless_sequences(written: str, shown: str | None) -> None:
    """Also when each byte comes alone."""
    data, slowly = written.encode(), TerminalFilter()
    assert TerminalFilter().feed(data) == (shown or written)
    assert "".join(slowly.feed(bytes([byte])) for byte in data) == (shown or written)


@given(PIECES)
def test_no_bytes_add_up_to_another_sequence(pieces: list[bytes]) -> None:
    """Whatever is dropped or held back, no string or request for a report is left."""
    terminal = TerminalFilter()
    assert not re.search(r"\x1b[\]PX^_c\x1b]|\x1b\[[ -?]*[ct]|\x1b\Z|[\x80-\x9f]", "".join(map(terminal.feed, pieces)))
    assert re.sub("[\t\n]", "", plain_text(b"".join(pieces))).isprintable()

"""Text as Windows editors and PowerShell save it."""

from __future__ import annotations

import pytest

from ring.builder.topology_file import loads
from ringstead_common.text import NotText, plain_utf8, text_of, toml_document

TEXT = 'name = "größe"\r\n'
SAVED = {
    "plain": TEXT.encode(),
    "marked": TEXT.encode("utf-8-sig"),
    "powershell": TEXT.encode("utf-16"),
    "big-endian": b"\xfe\xff" + TEXT.encode("utf-16-be"),
}


@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_a_mark_names_the_encoding_and_is_no_text(saved: bytes):
    """However it was saved, the text is the same."""
    assert text_of(saved) == TEXT
    assert plain_utf8(saved) == TEXT.encode()


def test_a_code_page_is_refused_by_its_line():
    """It can't be told which it is, so the operator is told where, and what to do."""
    with pytest.raises(NotText, match=r"^line 2 is not UTF-8 \(byte 0xf6\); save the file as UTF-8$"):
        text_of(b"[ring]\n" + TEXT.encode("latin-1"))


def test_what_is_cut_off_stays_as_it_is():
    """A body that breaks the encoding of its own mark goes to the parser unchanged."""
    assert plain_utf8(b"\xff\xfea") == b"\xff\xfea"


@pytest.mark.parametrize(
    ("text", "advice"),
    [("a = 1\nb = “x”", "write \" instead of '“'"), ("a =\u00a01", "write a plain space instead of")],
)
def test_typeset_quotes_and_spaces_are_named(text: str, advice: str):
    """What was copied from a web page looks right, so the message says which character is not."""
    with pytest.raises(ValueError, match=advice):
        toml_document(text)


def test_a_topology_names_the_typeset_quote():
    """The topology file is read the same way."""
    with pytest.raises(ValueError, match='write " instead'):
        loads("version = “1”")

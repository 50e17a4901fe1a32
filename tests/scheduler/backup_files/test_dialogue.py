"""What a host accepts from a file reader."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from scheduler.backup_files import bundle, names
from scheduler.backup_files.dialogue import BadReply, Dialogue, decode_reply
from scheduler.backup_files.guest.protocol import HEAD
from scheduler.backup_files.model import Question

FILE = {"name": "a", "kind": "file"}
KEYS = st.sampled_from(
    ["entries", "pieces", "file_systems", "entry", "name", "kind", "length", "problem", "mode", "path"]
)
VALUES = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=4) | st.just("file")
JSON = st.recursive(VALUES, lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=3))


def framed(reply: object) -> bytes:
    text = json.dumps(reply).encode()
    return HEAD.pack(len(text), 0) + text


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        HEAD.pack(1 << 31, 0),
        HEAD.pack(2, 1 << 31),
        HEAD.pack(2, 1) + b"{}x",
        HEAD.pack(100_000, 0) + b"[" * 100_000,
        framed([]),
        framed({"has_more": True}),
        framed({"path": "\ud800"}),
        framed({"entries": [FILE] * 501}),
        framed({"entries": [FILE, FILE], "is_folder": True}),
        framed({"entries": [FILE | {"name": "../a"}]}),
        framed({"entries": [FILE | {"name": "a" * 9000}]}),
        framed({"entries": [FILE | {"kind": "device"}]}),
        framed({"entries": [FILE | {"size_bytes": -1}]}),
        framed({"entries": [FILE | {"size_bytes": 1 << 64}]}),
        framed({"entries": [FILE | {"kind": "folder", "size_bytes": 1}]}),
        framed({"pieces": [{"entry": FILE, "length": 1}]}),
    ],
    ids=lambda sent: ascii(sent[8:60]),
)
async def test_a_reply_outside_the_protocol_is_refused(sent: bytes) -> None:
    """Too long a reply is not even read."""
    host, guest = trio.testing.memory_stream_pair()
    await guest.send_all(sent)
    await guest.send_eof()
    with pytest.raises(BadReply, match="too long" if len(sent) == HEAD.size else "it"):
        await Dialogue(host).ask(Question("/"))


@pytest.mark.slow
@given(JSON)
def test_any_json_is_a_reply_or_refused(value: object) -> None:
    """No other error reaches the agent, and no text is unprintable."""
    with suppress(BadReply):
        reply = decode_reply(json.dumps(value).encode(), b"")
        assert (reply.path + reply.problem).isprintable()


def test_text_is_escaped_and_dates_are_bounded() -> None:
    """Any real file can be listed."""
    entry = {"name": "\x1b[2J\udce9\u202e", "kind": "link", "target": "a\nb", "modified_s": 1 << 62}
    (found,) = decode_reply(json.dumps({"entries": [entry]}).encode(), b"").entries
    assert (found.name, found.target, found.modified_s) == (r"\x1b[2J\xe9\xe2\x80\xae", r"a\x0ab", 253_402_128_000)


def test_only_a_whole_image_is_split() -> None:
    """Its size is whole sectors."""
    image = bundle.join(b"k" * 600, b"ramdisk")
    assert (len(image), *bundle.split(image)) == (1024, b"k" * 600, b"ramdisk")
    for other in (b"", image[:512], bytes(1024)):
        with pytest.raises(ValueError, match="not a whole image"):
            bundle.split(other)


@pytest.mark.parametrize(
    ("key", "item"),
    [
        ("entries", FILE | {"name": "\x7f" * 400}),
        ("entries", FILE | {"target": "\x7f" * 400}),
        ("pieces", {"entry": FILE | {"problem": "\x7f" * 400}}),
        ("file_systems", FILE | {"label": "\x7f" * 400}),
    ],
)
def test_too_much_text_is_refused_before_it_is_escaped(monkeypatch: pytest.MonkeyPatch, key: str, item: object) -> None:
    """Each text alone is short enough."""
    monkeypatch.delattr(names, "escape")
    with pytest.raises(BadReply, match="too much text"):
        decode_reply(json.dumps({key: [item] * 500}).encode(), b"")

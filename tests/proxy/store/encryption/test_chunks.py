"""Encryption by chunk: any range comes back, costs only its chunks, and no alteration goes unnoticed."""

from __future__ import annotations

import random

import pytest
import trio
from hypothesis import given, seed
from hypothesis import strategies as st

from proxy.store.encryption.chunks import (
    CHUNK_BYTES,
    STORED_CHUNK_BYTES,
    DecryptingStream,
    Decryptor,
    Encryptor,
    stored_bytes,
)
from proxy.store.model import Undecryptable
from proxy.store.streams import BytesStream, read_all

KEY = b"d" * 32
DATA = random.Random(1).randbytes(4 * CHUNK_BYTES + 2)
OFFSETS = st.builds(lambda chunks, off: max(0, chunks * CHUNK_BYTES + off), st.integers(0, 4), st.integers(-2, 2))


class Pieces(BytesStream):
    """Bytes in pieces of one size."""

    def __init__(self, data: bytes, step: int) -> None:
        self.pieces = (data[at : at + step] for at in range(0, len(data), step))

    async def read(self) -> bytes:
        return next(self.pieces, b"")


def encrypted(data: bytes, step: int = CHUNK_BYTES) -> bytes:
    encryptor = Encryptor(KEY)
    return b"".join(encryptor.update([piece]) for piece in Pieces(data, step).pieces) + encryptor.finish()


@seed(1)
@given(st.lists(OFFSETS, min_size=3, max_size=3), st.sampled_from([999, CHUNK_BYTES, STORED_CHUNK_BYTES, 200_000]))
def test_any_range_comes_back_from_its_own_chunks(offsets: list[int], step: int) -> None:
    """However the bytes are cut on their way, a range is right and reads less than two chunks more than it needs."""
    start, stop, size = sorted(offsets)
    stored = encrypted(DATA[:size], step)
    assert len(stored) == stored_bytes(size)
    assert Decryptor(KEY, size).whole(stored) == DATA[:size]

    def open_stored(first: int, last: int) -> Pieces:
        assert last <= len(stored)
        assert last - first < stored_bytes(stop - start) + 2 * STORED_CHUNK_BYTES
        return Pieces(stored[first:last], step)

    assert trio.run(read_all, DecryptingStream(Decryptor(KEY, size), start, stop, open_stored)) == DATA[start:stop]


@pytest.mark.parametrize("change", ["flipped", "swapped", "cut", "cut with its size"])
async def test_altered_ciphertext_is_refused(change: str) -> None:
    """A changed bit, chunks in another order and a missing end are errors, also if the stored size is made to fit."""
    good, step = encrypted(DATA), STORED_CHUNK_BYTES
    stored, size = {
        "flipped": (good[:-20] + bytes([good[-20] ^ 1]) + good[-19:], len(DATA)),
        "swapped": (good[step : 2 * step] + good[:step] + good[2 * step :], len(DATA)),
        "cut": (good[: 2 * step], len(DATA)),
        "cut with its size": (good[: 2 * step], 2 * CHUNK_BYTES),
    }[change]
    with pytest.raises(Undecryptable):
        Decryptor(KEY, size).whole(stored)
    with pytest.raises(Undecryptable):
        await read_all(DecryptingStream(Decryptor(KEY, size), 0, size, lambda a, b: BytesStream(stored[a:b])))

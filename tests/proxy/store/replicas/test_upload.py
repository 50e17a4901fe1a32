"""What an upload does with the pieces of a body."""

from __future__ import annotations

import hashlib
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from proxy.store.replicas.sender import ROUND_BYTES, SMALL_BYTES, _joined
from proxy.store.replicas.upload import _frames
from storage_node.wire.bulk import CHUNK_BYTES
from tests.proxy.store.test_store import ACCOUNT
from tests.proxy.store.writes.test_versions import get, put
from tests.support.small_cluster import small_cluster

SIZES = st.integers(0, 3 * CHUNK_BYTES) | st.integers(0, 200)


@given(st.lists(SIZES, max_size=12))
def test_small_pieces_are_put_together(sizes: list[int]) -> None:
    """The bytes stay what and where they were; only the last piece may be small."""
    pieces = [bytes([number + 1]) * size for number, size in enumerate(sizes)]
    joined = _joined(pieces)
    assert b"".join(joined) == b"".join(pieces)
    assert all(len(piece) >= SMALL_BYTES for piece in joined[:-1])
    assert all(joined)


@given(st.integers(1, 3 * CHUNK_BYTES))
def test_a_piece_is_cut_into_frames(size: int) -> None:
    """Frames hold at most what the wire allows, and all of the piece."""
    piece = bytes(range(256)) * (size // 256 + 1)
    blocks = list(_frames(piece[:size]))
    assert all(len(block.data) <= CHUNK_BYTES for block in blocks)
    assert b"".join(block.data for block in blocks) == piece[:size]


async def test_bodies_that_end_around_a_round() -> None:
    """Bytes and ETag are right, on new connections and on kept ones."""
    async with small_cluster(3) as cluster:
        store = cluster.store
        await store.create_container(ACCOUNT, b"c", {})
        for size in (ROUND_BYTES - 1, ROUND_BYTES, ROUND_BYTES + 1, 3 * ROUND_BYTES):
            data = Random(size).randbytes(size)
            await put(store, b"x", data)
            assert await get(store, b"x") == data
            assert (await store.head_object(ACCOUNT, b"c", b"x")).etag == hashlib.md5(data).hexdigest()

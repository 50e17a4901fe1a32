"""An object's bytes, encrypted and authenticated by chunk.

Problem: a range read must not cost more than its range, and no byte may reach a client before it is authenticated.

Idea: the STREAM construction over AES-256-GCM. The plaintext is cut into chunks of 64 KiB, and each is stored with its tag
of 16 bytes. The nonce is the chunk's index and a flag for the last chunk, so chunks can't be swapped, dropped or added.
Offsets follow by arithmetic. An empty object is one empty chunk.

Rejected: AES-CTR (keeps the length, authenticates nothing); one tag for the object (a range read would read all of it).

Invariant: a key encrypts one body, once. That is what makes counters safe as nonces.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proxy.store.bodies.reading import StoredStream
from proxy.store.model import Undecryptable
from proxy.store.streams import BytesStream

CHUNK_BYTES: Final = 64 * 1024
"""Part of the format. Tags add 0.024 %, and a range reads less than two chunks more than it asks for."""
TAG_BYTES: Final = 16
STORED_CHUNK_BYTES: Final = CHUNK_BYTES + TAG_BYTES


def chunk_count(size_bytes: int) -> int:
    """How many chunks hold so much plaintext."""
    return max(1, -(-size_bytes // CHUNK_BYTES))


def stored_bytes(size_bytes: int) -> int:
    """The length of the ciphertext."""
    return size_bytes + chunk_count(size_bytes) * TAG_BYTES


def _nonce(index: int, last: bool) -> bytes:
    return (index << 8 | last).to_bytes(12, "big")


class Encryptor:
    """Encrypts one body that arrives in pieces of any size."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._index = 0
        self._held = b""

    def update(self, pieces: Sequence[bytes]) -> bytes:
        """The ciphertext of the chunks that are known not to be the last."""
        data = memoryview(b"".join((self._held, *pieces)))
        ready = (chunk_count(len(data)) - 1) * CHUNK_BYTES
        self._held = bytes(data[ready:])
        return b"".join([self._encrypt(data[at : at + CHUNK_BYTES], False) for at in range(0, ready, CHUNK_BYTES)])

    def finish(self) -> bytes:
        """The ciphertext of the last chunk."""
        return self._encrypt(self._held, True)

    def _encrypt(self, chunk: bytes | memoryview, last: bool) -> bytes:
        nonce = _nonce(self._index, last)
        self._index += 1
        return self._cipher.encrypt(nonce, chunk, None)


class Decryptor:
    """Decrypts any chunks of one object that has `size_bytes` of plaintext."""

    def __init__(self, key: bytes, size_bytes: int) -> None:
        self._cipher = AESGCM(key)
        self._last_index = chunk_count(size_bytes) - 1
        self.stored_bytes = stored_bytes(size_bytes)

    def whole(self, stored: bytes) -> bytes:
        """All of the plaintext. Raises Undecryptable."""
        if len(stored) != self.stored_bytes:
            raise Undecryptable("the encrypted object does not have the length that it was written with")
        return self.chunks(0, memoryview(stored))

    def chunks(self, first_index: int, stored: memoryview) -> bytes:
        """The plaintext of whole chunks in a row. Raises Undecryptable."""
        plain = []
        for index, at in enumerate(range(0, len(stored), STORED_CHUNK_BYTES), first_index):
            nonce = _nonce(index, index == self._last_index)
            try:
                plain.append(self._cipher.decrypt(nonce, stored[at : at + STORED_CHUNK_BYTES], None))
            except InvalidTag:
                raise Undecryptable(f"chunk {index} of the encrypted object was altered") from None
        return b"".join(plain)


class DecryptingStream:
    """Plaintext bytes start..stop. `open_stored` gives a range of the ciphertext."""

    def __init__(
        self,
        decryptor: Decryptor,
        start: int,
        stop: int,
        open_stored: Callable[[int, int], BytesStream | StoredStream],
    ) -> None:
        self._decryptor = decryptor
        self._index, self._skip_bytes = divmod(start, CHUNK_BYTES)
        self._wanted_bytes = stop - start
        first = self._index * STORED_CHUNK_BYTES
        last = min(chunk_count(stop) * STORED_CHUNK_BYTES, decryptor.stored_bytes) if start < stop else first
        self._unread_bytes = last - first
        self._held = b""
        self._stored = open_stored(first, last)

    async def begin(self) -> None:
        """Open the ciphertext. Raises as its stream does."""
        await self._stored.begin()

    async def read(self) -> bytes | memoryview:
        """The next piece, authenticated; empty at the end. Raises Undecryptable, and as the ciphertext's stream does."""
        if not self._wanted_bytes:
            return b""
        while self._unread_bytes and len(self._held) < STORED_CHUNK_BYTES:
            more = await self._stored.read()
            if not more:
                raise Undecryptable("the encrypted object is shorter than it was written")
            self._unread_bytes -= len(more)
            self._held += more
        held = self._held
        ready = len(held) - (len(held) % STORED_CHUNK_BYTES if self._unread_bytes else 0)
        plain = self._decryptor.chunks(self._index, memoryview(held)[:ready])
        piece = memoryview(plain)[self._skip_bytes : self._skip_bytes + self._wanted_bytes]
        self._held = held[ready:]
        self._index += ready // STORED_CHUNK_BYTES
        self._skip_bytes = 0
        self._wanted_bytes -= len(piece)
        return piece

    async def aclose(self) -> None:
        self._wanted_bytes = 0
        await self._stored.aclose()

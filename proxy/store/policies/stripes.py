"""Cuts a stream of bytes into stripes and adds their parity. Pure; it holds less than one stripe between calls."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from proxy.store.policies.body import UNIT_BYTES
from proxy.store.policies.coding import derive
from ring.layouts import Layout
from storage_node.wire.frames import Buffer


class Striper:
    """Encodes one body. A unit that lies inside one piece is not copied, so pieces must not change meanwhile."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._pieces: deque[memoryview] = deque()
        self._held_bytes = 0
        self.size_bytes = 0
        """The size of all pieces so far."""

    def feed(self, pieces: Sequence[Buffer], *, last: bool) -> list[list[Buffer]]:
        """The stripes that are complete after these pieces, each as K+M units."""
        self._pieces.extend(memoryview(piece) for piece in pieces if len(piece))
        added_bytes = sum(map(len, pieces))
        self._held_bytes += added_bytes
        self.size_bytes += added_bytes
        data_count = self._layout.data_count
        stripes = [self._stripe(UNIT_BYTES) for _ in range(self._held_bytes // (data_count * UNIT_BYTES))]
        if last and self._held_bytes:
            padding_bytes = -self._held_bytes % data_count
            self._pieces.append(memoryview(bytes(padding_bytes)))
            self._held_bytes += padding_bytes
            stripes.append(self._stripe(self._held_bytes // data_count))
        return stripes

    def _stripe(self, unit_bytes: int) -> list[Buffer]:
        layout = self._layout
        units = [self._take(unit_bytes) for _ in range(layout.data_count)]
        return units + derive(layout, dict(enumerate(units)), range(layout.data_count, layout.width))

    def _take(self, length: int) -> Buffer:
        self._held_bytes -= length
        parts = []
        while length:
            piece = self._pieces.popleft()
            if len(piece) > length:
                self._pieces.appendleft(piece[length:])
            parts.append(piece[:length])
            length -= len(parts[-1])
        return parts[0] if len(parts) == 1 else b"".join(parts)

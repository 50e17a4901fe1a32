from typing import Any

from storage_node.wire.fields import Layout

def decode_requests(
    payload: bytes | bytearray | memoryview,
    array_count_max: int,
    layouts: tuple[Layout, ...],
    /,
) -> list[tuple[int, Any]] | None: ...
def decode_answers(
    payload: bytes | bytearray | memoryview, array_count_max: int, /
) -> list[tuple[int, object]] | None: ...
def pack_for_all(opcode: int, operation: tuple[object, ...], layout: Layout, /) -> bytes | None: ...
def encode_answer(request_id: int, answer: tuple[object, ...], bytes_max: int, /) -> bytes | None: ...

from collections.abc import Callable
from typing import Any

def decode_requests(
    payload: bytes | bytearray | memoryview,
    array_count_max: int,
    layouts: tuple[tuple[type, bytes | None, Callable[[object], object]], ...],
    /,
) -> list[tuple[int, Any]] | None: ...
def decode_answers(
    payload: bytes | bytearray | memoryview, array_count_max: int, /
) -> list[tuple[int, object]] | None: ...
def pack_for_all(opcode: int, operation: tuple[object, ...], rules: bytes | None, /) -> bytes | None: ...
def encode_answer(request_id: int, answer: tuple[object, ...], bytes_max: int, /) -> bytes | None: ...

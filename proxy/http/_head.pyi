from typing import TypeVar

_Head = TypeVar("_Head", bound=tuple[object, ...])

def parse(
    head: bytes, bytes_max: int, header_count_max: int, body_bytes_max: int, request_head: type[_Head], /
) -> _Head | None: ...

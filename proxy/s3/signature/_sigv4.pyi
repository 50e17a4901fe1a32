from collections.abc import Mapping

def canonical_request(
    method: str,
    path: bytes,
    canonical_query: bytes,
    headers: Mapping[bytes, bytes],
    signed_headers: tuple[bytes, ...],
    payload: str,
    /,
) -> bytes | None: ...

def render_head(
    status_line: bytes,
    headers: list[tuple[bytes, bytes]],
    stamp_lines: bytes,
    transaction_id: str,
    framing_line: bytes,
    connection_line: bytes,
    /,
) -> bytes | None: ...

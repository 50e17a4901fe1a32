"""JSON-RPC 2.0 as pools speak it (xapi's `wire-protocol.md`), for events. Pure.

Events carry whole records, and are nearly all the bytes that a pool sends. As JSON they are a third as long, and are read
in C. Other calls stay with XML-RPC: they are small, and one that changes something could not be sent again if a pool's JSON
turned out to be unreadable.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

import orjson

PATH: Final = b"/jsonrpc"
_DECODER: Final = json.JSONDecoder(parse_int=str)
"""Integers are strings, as in XML-RPC. Unlike orjson, it also accepts NaN and Infinity."""


def write_call(method: str, args: Sequence[Any]) -> bytes:
    return orjson.dumps({"jsonrpc": "2.0", "method": method, "params": args, "id": 1})


def read_answer(body: bytes) -> dict[str, Any] | None:
    """The answer in the shape that XML-RPC gives it, except that times are strings. None if it is not JSON-RPC 2.0."""
    try:
        answer = _DECODER.decode(body.decode())
    except (ValueError, RecursionError):
        return None
    match answer:
        case {"jsonrpc": "2.0", "error": {"message": str(code), "data": list(details)}}:
            return {"Status": "Failure", "ErrorDescription": [code, *details]}
        case {"jsonrpc": "2.0", "result": result}:
            return {"Status": "Success", "Value": result}
    return None

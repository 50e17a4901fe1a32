"""Reads a config drive that `drive` wrote, for a server whose records are gone. Pure.

The guest can write to its drive, so nothing on it is trusted. An ISO library follows every directory of the image, in
circles if they are made so. Here two fixed paths are looked up (ECMA-119, 8.4 and 9.1), and the work is bounded.
"""

from __future__ import annotations

import json
import re
import struct
from typing import Final

from scheduler.first_boot.drive import PARTITION_BYTES
from scheduler.first_boot.guest import Guest

_BLOCK_BYTES: Final = 2048
_ROOT_RECORD_AT: Final = 16 * _BLOCK_BYTES + 156
_RECORD: Final = struct.Struct("<BxI4xI18xB")
"""A directory record up to its name: its own length, first block and size of the content, length of the name."""
_INSTANCE_ID: Final = re.compile(r"[A-Za-z0-9-]{1,64}")


def read_guest(drive: bytes) -> Guest | None:
    """Read the instance id, host name, keys and user data from a config drive; None if they cannot be read.

    The caller checks the last three.
    """
    iso = drive[2 * PARTITION_BYTES : 3 * PARTITION_BYTES]
    try:
        folder = _child(iso, _child(iso, _content(iso, iso[_ROOT_RECORD_AT:]), b"OPENSTACK"), b"LATEST")
        meta, user_data = json.loads(_child(iso, folder, b"META_DATA.JSON;1")), _child(iso, folder, b"USER_DATA;1")
        json.dumps(meta, ensure_ascii=False).encode()  # JSON can hold lone surrogates, and a database cannot
    except (struct.error, ValueError, RecursionError):
        return None
    match meta:
        case {"uuid": str(uuid), "hostname": str(hostname), "public_keys": dict(keys)} if _INSTANCE_ID.fullmatch(uuid):
            return Guest(uuid, hostname, tuple(key for key in keys.values() if isinstance(key, str)), user_data)
    return None


def _content(iso: bytes, record: bytes) -> bytes:
    _, block, size_bytes, _ = _RECORD.unpack_from(record)
    return iso[block * _BLOCK_BYTES :][:size_bytes]


def _child(iso: bytes, directory: bytes, name: bytes) -> bytes:
    """Return the content of the directory's entry `name`, or nothing if there is none.

    Our directories fit into one block.
    """
    rest = directory[:_BLOCK_BYTES]
    while rest and rest[0]:
        record_bytes, _, _, name_bytes = _RECORD.unpack_from(rest)
        if rest[_RECORD.size :][:name_bytes] == name:
            return _content(iso, rest)
        rest = rest[record_bytes:]
    return b""

"""A join token: whom to ask, how to recognize that node, and a secret that works once.

It is base32, so a double click selects it and case does not matter. A checksum tells a typing error from a refusal.
"""

from __future__ import annotations

import base64
import ipaddress
import struct
import zlib
from dataclasses import dataclass, field
from typing import Final

from ringstead.errors import UsageError
from ringstead.node.certificates import PIN_BYTES

PREFIX: Final = "rs1"
SECRET_BYTES: Final = 16
_FIELDS: Final = struct.Struct(f">{SECRET_BYTES}s{PIN_BYTES}sH")


@dataclass(frozen=True)
class Token:
    """`pin` is the hash of the public key of the node at `address`."""

    address: str
    port: int
    pin: bytes
    secret: bytes = field(repr=False)

    def text(self) -> str:
        body = _FIELDS.pack(self.secret, self.pin, self.port) + ipaddress.ip_address(self.address).packed
        return PREFIX + base64.b32encode(body + zlib.crc32(body).to_bytes(4)).decode().rstrip("=").lower()

    @classmethod
    def parse(cls, text: str) -> Token:
        """White space, such as a line break from a mail program, is ignored. Raises UsageError."""
        letters = "".join(text.split()).lower()
        if not letters.startswith(PREFIX):
            raise UsageError(f"a token begins with {PREFIX}; `ringstead node token` on any node prints one")
        letters = letters.removeprefix(PREFIX)
        try:
            raw = base64.b32decode(letters + "=" * (-len(letters) % 8), casefold=True)
            body = raw[:-4]
            if zlib.crc32(body).to_bytes(4) != raw[-4:]:
                raise ValueError("checksum")
            secret, pin, port = _FIELDS.unpack_from(body)
            return cls(str(ipaddress.ip_address(body[_FIELDS.size :])), port, pin, secret)
        except (ValueError, struct.error):
            raise UsageError("the token is incomplete or mistyped; copy it again") from None

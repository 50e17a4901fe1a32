"""Swift's signed forms, as a browser sends them."""

from __future__ import annotations

import hmac
from collections.abc import Callable

CONTENT_TYPE = "multipart/form-data; boundary=boundary"


def field(name: str, value: str) -> bytes:
    return f'Content-Disposition: form-data; name="{name}"\r\n\r\n{value}'.encode()


def file(name: str, content: bytes = b"data", headers: str = "") -> bytes:
    return f'Content-Disposition: form-data; name="file"; filename="{name}"\r\n{headers}\r\n'.encode() + content


def form(*parts: bytes) -> bytes:
    return b"".join(b"--boundary\r\n%b\r\n" % part for part in parts) + b"--boundary--\r\n"


def signed_fields(
    path: str, key: str = "key", digest: str = "sha256", spell: Callable[[bytes], str] = bytes.hex, **changed: str
) -> list[bytes]:
    """The signed fields and their signature. `changed` replaces some of the defaults."""
    fields = {"redirect": "", "max_file_size": "9000000", "max_file_count": "5", "expires": "4000000000"} | changed
    lines = [path, fields["redirect"], *(value or "0" for value in list(fields.values())[1:])]
    fields["signature"] = spell(hmac.digest(key.encode(), "\n".join(lines).encode(), digest))
    return [field(name, value) for name, value in fields.items()]

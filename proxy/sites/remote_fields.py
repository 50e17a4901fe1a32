"""Checks what an administrator enters for a remote. The command line and the console share it, so both accept the same.

Each function returns the value as it is stored, or raises FieldInvalid.

Invariant: no message repeats the input. It may be a key in the wrong field, and the console logs its messages.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

from proxy.sites.errors import SiteError
from ringstead_common.tls import has_certificate

CERTIFICATES_CHARS_MAX: Final = 16 * 1024
KEY_CHARS_MAX: Final = 1024
_AWS_HOST: Final = re.compile(r"s3[.-](?:dualstack\.)?([a-z]{2}(?:-[a-z]+)+-\d)\.amazonaws\.com(?:\.cn)?")
_SERVER: Final = re.compile(r"(?:[\w-]{1,63}(?:\.[\w-]{1,63}){0,20}\.?|\[[0-9a-f:.]+\])(?::\d{1,5})?", re.ASCII)


class FieldInvalid(SiteError):
    """The administrator has entered something unusable. `field` is its name in `SourceBucket`."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


def parse_url(text: str) -> str:
    """A server's address, in lower case and without the default port."""
    scheme, _, server = text.strip().lower().rstrip("/").partition("://")
    try:
        valid = scheme in ("http", "https") and _SERVER.fullmatch(server) and urlsplit(f"//{server}").port != 0
    except ValueError:
        valid = False
    if not valid:
        message = "write the remote's address as https://HOST or https://HOST:PORT, without bucket or keys"
        raise FieldInvalid("url", message)
    return f"{scheme}://{server.removesuffix(':443' if scheme == 'https' else ':80')}"


def parse_region(text: str, url: str) -> str:
    """An empty text means the region in AWS's host name, or else us-east-1. `url` comes from `parse_url`."""
    aws = _AWS_HOST.fullmatch(urlsplit(url).hostname or "")
    region = text.strip() or (aws[1] if aws else "us-east-1")
    if not re.fullmatch(r"[\w-]{1,64}", region, re.ASCII):
        raise FieldInvalid("region", "that is not a region; write it like eu-central-1")
    return region


def parse_certificates(text: str, origin: str) -> str:
    """One or more certificates in PEM. `origin` names the file or field in messages."""
    if len(text) > CERTIFICATES_CHARS_MAX:
        limit = f"{CERTIFICATES_CHARS_MAX // 1024} KiB"
        raise FieldInvalid("ca", f"{origin} is longer than {limit}; keep only the CA of the remote")
    pem = "\n".join(line.strip() for line in text.splitlines() if line.strip() and line.isascii())
    if not has_certificate(pem):
        raise FieldInvalid("ca", f"{origin} has no certificate in PEM format; give the CA's certificate")
    if "PRIVATE KEY-----" in pem:  # certificates are shown again
        raise FieldInvalid("ca", f"{origin} holds a private key; give only the CA's certificate")
    return pem


def parse_keys(access_key: str, secret_key: str) -> tuple[str, str]:
    """Check both keys, and return them without surrounding space."""
    keys = access_key.strip(), secret_key.strip()
    for field, key in zip(("access_key", "secret_key"), keys, strict=True):
        if not (key.isprintable() and 0 < len(key) <= KEY_CHARS_MAX):
            message = f"a key must be one line of {KEY_CHARS_MAX:,} printable characters at most; copy it again"
            raise FieldInvalid(field, message)
    return keys

"""User data, checked before a server is built with it. Pure.

Problem: cloud-init ignores a cloud-config with a YAML error or a byte-order mark, and a script with CRLF line ends does not
run. The only trace is a log inside a server that nobody can log in to.

Idea: the two formats that people write by hand, cloud-config and scripts, are converted to plain UTF-8 with LF, and
cloud-config is parsed. Everything else (MIME, gzip, Ignition, PowerShell) belongs to the guest and passes unchanged.

Invariant: no message repeats the content, which often holds passwords.
"""

from __future__ import annotations

import re
from typing import Final

import yaml

from ring.text import NotText, plain_utf8, text_of
from scheduler.errors import RequestError

USER_DATA_BYTES_MAX: Final = 64 << 10
DEPTH_MAX: Final = 64
_HEADER: Final = re.compile(rb"#[ \t]*cloud-config(?=\s|$)", re.IGNORECASE)
_HEADER_FORGOTTEN: Final = re.compile(
    rb"(---\s+)?(users|packages|package_update|runcmd|bootcmd|write_files|ssh_authorized_keys|chpasswd):\s"
)


def check_user_data(data: bytes) -> bytes:
    """The user data as the guest gets it. RequestError."""
    if len(data) > USER_DATA_BYTES_MAX:
        raise RequestError(f"user data is larger than {USER_DATA_BYTES_MAX >> 10} KiB; compress it with gzip")
    plain = plain_utf8(data).lstrip()
    if _HEADER.match(plain):
        _check_cloud_config(data)
        return _HEADER.sub(b"#cloud-config", plain, count=1).replace(b"\r\n", b"\n")
    if plain.startswith((b"#!", b"## template:", b"#include", b"#cloud-boothook")):
        # A script with LF line ends may carry a binary payload, so the first line decides.
        return plain.replace(b"\r\n", b"\n") if plain.partition(b"\n")[0].endswith(b"\r") else plain
    if _HEADER_FORGOTTEN.match(plain):
        raise RequestError("cloud-init would ignore this user data: add the first line #cloud-config")
    return data


def _check_cloud_config(data: bytes) -> None:
    """Only the syntax: no object is constructed, so aliases cannot expand."""
    try:
        text, depth = text_of(data), 0
        for event in yaml.parse(text, yaml.SafeLoader):
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > DEPTH_MAX:
                raise RequestError(f"user data is nested more than {DEPTH_MAX} levels deep")
        document = yaml.compose(text, yaml.SafeLoader)
    except NotText as error:
        raise RequestError(f"user data: {error}") from None
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise RequestError(f"user data is not valid YAML{where}; check indentation, tabs and quotes") from None
    if document is not None and document.value and not isinstance(document, yaml.MappingNode):
        raise RequestError("user data: a cloud-config consists of `key: value` pairs, with a space after the colon")

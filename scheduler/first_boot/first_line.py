"""The first line of user data, by which cloud-init chooses a handler. Pure.

Problem: cloud-init ignores user data that does not start with one of its headers. `---`, a licence comment or a typing error
is enough. But the data may also be meant for Ignition, Talos, cloudbase-init or the user's own program.

Idea: data is for cloud-init only if a header says so before the first line of content. That header is spelled correctly and
moved to the top. A header is never invented.

The headers are those of INCLUSION_TYPES_MAP in the source of cloud-init.
"""

from __future__ import annotations

import re
from typing import Final

from scheduler.errors import RequestError

CLOUD_CONFIG: Final = b"#cloud-config"
_JINJA: Final = b"## template: jinja"
_SPACE: Final = rb"(?:[ \t]|\xc2\xa0|\xe2\x80\x8b|\xef\xbb\xbf)*+"
"""Includes the no-break space, the zero-width space and the byte-order mark, which come along with pasted text."""
_SPELLINGS: Final = {
    re.compile(_SPACE + pattern, re.IGNORECASE): header
    for pattern, header in (
        (rb"(?:--- +)?#*%bcloud(?:[-_ ]|\xe2\x80[\x90-\x94])?config%b(?=\r?$)" % (_SPACE, _SPACE), CLOUD_CONFIG),
        (rb"#+%btemplate ?:%bjinja2?%b(?=\r?$)" % (_SPACE, _SPACE, _SPACE), _JINJA),
        (rb"(?:# ?!|!#|[#!](?=/(?:usr/)?bin/(?:ba)?sh\s*$))(?= ?/)", b"#!"),
    )
}
_CLOUD_CONFIG_AND_TEXT: Final = re.compile(rb"#(?:cloud-config|[ \t]+cloud-config(?=\s))", re.IGNORECASE)
_HEADERS: Final = (CLOUD_CONFIG, b"#!", b"## template:", b"#include", b"#cloud-boothook", b"#part-handler")
_OTHER_AGENT: Final = re.compile(rb"#(?:ps1|(?!cloud)\w+-config)", re.IGNORECASE)
"""Such as cloudbase-init's #ps1_sysnative and tiny-cloud's #alpine-config."""
_OTHER_FORMAT: Final = re.compile(rb"[{<]|rem cmd|.{0,4096}mime-version:|.*\0", re.IGNORECASE | re.DOTALL)
"""Ignition's JSON, scripts for Windows, MIME, and binary data such as gzip."""
_TITLE: Final = re.compile(rb"\s*+#++ ++cloud config\s*+", re.IGNORECASE)
"""An ordinary comment, unless the text has keys of cloud-init."""
_RARE_HEADER: Final = re.compile(rb"#(?:cloud-boothook|cloud-config-archive|include|include-once|part-handler)\s*+")
_NO_CONTENT: Final = re.compile(rb"\s*+(?:#|%YAML|---\s*(?:#|$)|$)")
_KEYS: Final = (
    rb"users|packages|package_update|package_upgrade|runcmd|bootcmd|write_files|ssh_authorized_keys|ssh_pwauth"
    rb"|ssh_import_id|chpasswd|disable_root|manage_etc_hosts|preserve_hostname|growpart|fs_setup|disk_setup|yum_repos"
    rb"|final_message|phone_home"
)
_COMMON_KEYS: Final = rb"hostname|fqdn|timezone|locale|password|user|groups|apt|snap|ntp|mounts|swap"
"""Other programs use these too, so they count only together with one of _KEYS."""


def with_header_first(text: bytes) -> bytes | None:
    """The text as cloud-init recognizes it, or None if it is for another program. RequestError."""
    repaired = _move_header(text)
    if repaired is None:
        return None
    first, newline, rest = repaired.partition(b"\n")
    if first.rstrip() == _JINJA:  # cloud-init renders the rest, then looks for a header again
        if not rest.lstrip().lower().startswith(_HEADERS):
            rest = _move_header(rest) or rest
        return first + newline + rest
    return repaired


def lacks_header(data: bytes) -> bool:
    """Whether checked user data is text in no known format. Only the user knows whether another program reads it."""
    text = data.lstrip()
    return not (text.lower().startswith(_HEADERS) or _OTHER_AGENT.match(text) or _OTHER_FORMAT.match(text))


def _move_header(text: bytes) -> bytes | None:
    lines = text.split(b"\n")
    has_keys = re.search(rb"(?m)^(?:%b|%b):\s" % (_KEYS, _COMMON_KEYS), text)
    for index, line in enumerate(lines):
        if _OTHER_AGENT.match(line) and (index == 0 or CLOUD_CONFIG not in text):
            break
        if _TITLE.fullmatch(line) and not has_keys:
            continue
        if header := _header(line, is_first=index == 0):
            above = [each for each in lines[:index] if not each.lstrip().startswith((b"---", b"%"))]
            return b"\n".join([header, *above, *lines[index + 1 :]])
        if not _NO_CONTENT.match(line):
            _refuse_missing_header(b"\n".join(lines[index:]))
            break
    return None


def _header(line: bytes, *, is_first: bool) -> bytes:
    """The line spelled correctly, or b"" if it is not a header. Further down, a comment may start with the same word."""
    for spelling, header in _SPELLINGS.items():
        if found := spelling.match(line):
            return header + line[found.end() :]
    if is_first and (found := _CLOUD_CONFIG_AND_TEXT.match(line)):
        return CLOUD_CONFIG + line[found.end() :]
    return line if (is_first and line.lower().startswith(_HEADERS)) or _RARE_HEADER.fullmatch(line) else b""


def _refuse_missing_header(content: bytes) -> None:
    if re.match(rb"```\w*\s+#(?:cloud-config|!)", content):
        raise RequestError("cloud-init would ignore this user data: remove the ``` lines around it")
    if re.match(rb"""["']#(?:cloud-config|!/)""", content):
        raise RequestError("cloud-init would ignore this user data: remove the quotes around it")
    if re.match(rb"(?:%b|%b):\s" % (_KEYS, _COMMON_KEYS), content) and re.search(rb"(?m)^(?:%b):\s" % _KEYS, content):
        raise RequestError("cloud-init would ignore this user data: add the first line #cloud-config")

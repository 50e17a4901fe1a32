"""User data, checked before a server is built with it. Pure.

Problem: cloud-init ignores a cloud-config with a YAML error or a byte-order mark, and a script with CRLF line ends does not
run. The only trace is a log inside a server that nobody can log in to.

Idea: the two formats that people write by hand, cloud-config and scripts, are converted to plain UTF-8 with LF, and
cloud-config is parsed. Everything else (MIME, gzip, Ignition, PowerShell) belongs to the guest and passes unchanged.

PyYAML is slow: each value costs about 50 microseconds, and more for each bracket that is open around it. So the text is read
once, and reading stops at the first limit that it passes. Aliases are counted as if expanded, which protects the guest.

Rejected: libyaml. It is faster, but accepts tabs that the parser in cloud-init refuses.

Invariant: no message repeats the content, which often holds passwords.
"""

from __future__ import annotations

import re
from typing import Any, Final

import yaml

from ring.text import NotText, plain_utf8, text_of
from scheduler.errors import RequestError

USER_DATA_BYTES_MAX: Final = 64 << 10
DEPTH_MAX: Final = 64
"""Of lists and mappings inside each other. Network and storage settings, the deepest, need about ten."""
VALUES_MAX: Final = 10_000
"""Keys, scalars, lists, mappings and aliases as they are written."""
EXPANDED_VALUES_MAX: Final = 100_000
"""The same, with each alias counted as all that it stands for."""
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
        document = yaml.compose(text_of(data), _LimitedLoader)
    except NotText as error:
        raise RequestError(f"user data: {error}") from None
    except RequestError:
        raise
    except (yaml.YAMLError, ValueError, OverflowError) as error:  # the others: an escape that is no character
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise RequestError(f"user data is not valid YAML{where}; check indentation, tabs and quotes") from None
    if document is not None and document.value and not isinstance(document, yaml.MappingNode):
        raise RequestError("user data: a cloud-config consists of `key: value` pairs, with a space after the colon")


class _LimitedLoader(yaml.SafeLoader):
    """Raises RequestError as soon as a document passes a limit."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = self._value_count = self._expanded_count = 0
        self._expanded_counts: dict[yaml.Node | None, int] = {}
        """Of each node that was read to its end."""

    def fetch_flow_collection_start(self, token_class: Any) -> None:
        """The scanner reads up to 1,024 brackets ahead of `compose_node`, in quadratic time."""
        _check_depth(self.flow_level + 1)
        super().fetch_flow_collection_start(token_class)

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        event, before = self.peek_event(), self._expanded_count  # type: ignore[no-untyped-call]
        opened = isinstance(event, yaml.CollectionStartEvent)
        self._value_count += 1
        if self._value_count > VALUES_MAX:
            raise RequestError(f"user data has more than {VALUES_MAX:,} YAML keys and values")
        self._depth += opened
        _check_depth(self._depth)
        node = super().compose_node(parent, index)
        self._depth -= opened
        if isinstance(event, yaml.AliasEvent):
            if node not in self._expanded_counts:
                raise RequestError("user data has an alias inside its own anchor, which would expand without end")
            self._expanded_count += self._expanded_counts[node]
        else:
            self._expanded_count += 1
            self._expanded_counts[node] = self._expanded_count - before
        if self._expanded_count > EXPANDED_VALUES_MAX:
            raise RequestError(f"the aliases in user data expand to more than {EXPANDED_VALUES_MAX:,} keys and values")
        return node


def _check_depth(depth: int) -> None:
    if depth > DEPTH_MAX:
        raise RequestError(f"user data is nested more than {DEPTH_MAX} levels deep")

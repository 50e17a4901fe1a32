"""User data, checked before a server is built with it. Pure.

Problem: cloud-init ignores a cloud-config with a YAML error or a byte-order mark, and a script with CRLF line ends does not
run. The only trace is a log inside a server that nobody can log in to.

Idea: the two formats that people write by hand, cloud-config and scripts, are converted to plain UTF-8 with LF, and
cloud-config is parsed. `first_line` recognizes them. Everything else (the parts of a MIME message, gzip, Ignition,
PowerShell) belongs to the guest and passes unchanged.

PyYAML is slow: each value costs about 50 microseconds, and more for each bracket that is open around it. So the text is read
once, and reading stops at the first limit that it passes. Aliases are counted as if expanded, which protects the guest.
The largest cloud-config still takes a second. So the controller calls `accept_user_data` before the transaction that stores
it. That parses it in a worker process, and remembers its digest, so that `check_user_data` need not parse it again.

Rejected: libyaml. It is faster, but accepts tabs that the parser in cloud-init refuses.

Invariant: no message repeats the content, which often holds passwords.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64decode
from typing import Any, Final

import yaml

from ringstead_common.text import NotText, plain_utf8, text_of
from scheduler.errors import RequestError
from scheduler.first_boot.first_line import CLOUD_CONFIG, with_header_first

USER_DATA_BYTES_MAX: Final = 64 << 10
DEPTH_MAX: Final = 64
"""Of lists and mappings inside each other. Network and storage settings, the deepest, need about ten."""
VALUES_MAX: Final = 10_000
"""Keys, scalars, lists, mappings and aliases as they are written."""
EXPANDED_VALUES_MAX: Final = 100_000
"""The same, with each alias counted as all that it stands for."""
_MULTIPART: Final = re.compile(rb"(?:MIME-Version:.*\n)?Content-Type: *multipart/", re.IGNORECASE)
_BASE64: Final = re.compile(rb"""["']?([A-Za-z0-9+/\s]*+)""")
_KNOWN_FORMAT: Final = re.compile(rb'\x1f\x8b\x08|\{\s*"ignition"|[ -~\s]{0,4096}?mime-version:', re.IGNORECASE)
_PRINTABLE: Final = re.compile(rb"[ -~\s]{6}")
_YAML_TAG: Final = "tag:yaml.org,2002:"
_ACCEPTED_MAX: Final = 10_000
_ACCEPTED: Final[dict[bytes, None]] = {}
"""The digests of the cloud-configs that a worker has found valid, the oldest first."""


async def accept_user_data(data: bytes, project: str) -> bytes:
    """Do what `check_user_data` does, with the YAML parsed in a worker process. RequestError, ServiceError."""
    from scheduler.parsing.parser_pool import run_parser  # commands import this module, and trio takes long to load

    checked, cloud_config = _converted(data)
    if cloud_config and (digest := hashlib.sha256(cloud_config).digest()) not in _ACCEPTED:
        await run_parser(_check_cloud_config, cloud_config, project=project, what="the user data")
        _ACCEPTED[digest] = None
        if len(_ACCEPTED) > _ACCEPTED_MAX:
            del _ACCEPTED[next(iter(_ACCEPTED))]
    return checked


def check_user_data(data: bytes) -> bytes:
    """The user data as the guest gets it. RequestError."""
    checked, cloud_config = _converted(data)
    if cloud_config and hashlib.sha256(cloud_config).digest() not in _ACCEPTED:
        _check_cloud_config(cloud_config)
    return checked


def _converted(data: bytes) -> tuple[bytes, bytes]:
    """Return the user data as the guest gets it, and the cloud-config to parse, if it is one. RequestError.

    The latter has its lines where the user's file has them, so that messages count those.
    """
    check_size(data)
    plain = plain_utf8(data).lstrip()
    if _MULTIPART.match(plain):
        return _with_mime_version(plain), b""
    text = with_header_first(plain)
    if text is None:
        _refuse_base64(plain)
        return data, b""
    if text.startswith(CLOUD_CONFIG) and not text.lower().startswith((b"-archive", b"-jsonp"), len(CLOUD_CONFIG)):
        removed_count = plain_utf8(data).count(b"\n") - text.count(b"\n")
        return text.replace(b"\r\n", b"\n"), b"\n" * removed_count + text
    # A script with LF line ends may carry a binary payload, so the first line decides.
    has_crlf = text.partition(b"\n")[0].endswith(b"\r")
    return text.replace(b"\r\n", b"\n") if has_crlf else text, b""


def check_size(data: bytes) -> None:
    """Raise RequestError if the user data is too large."""
    if len(data) > USER_DATA_BYTES_MAX:
        raise RequestError(f"user data is larger than {USER_DATA_BYTES_MAX >> 10} KiB; compress it with gzip")


def _with_mime_version(message: bytes) -> bytes:
    """Add the header MIME-Version, unless the message has it early enough.

    cloud-init takes data for MIME only if this header is in its first 4 KiB.
    """
    if b"mime-version:" in message[:4096].lower():
        return message
    return re.sub(rb"(\r?\n)(?=\r?\n)", rb"\1MIME-Version: 1.0\1", message, count=1)


def _refuse_base64(text: bytes) -> None:
    """Raise RequestError for user data that is still base64-encoded.

    Most clients encode user data themselves, so a file that is encoded already reaches the guest that way.
    """
    while (found := _BASE64.match(text)) and len(letters := b"".join(found[1].split())) >= 8:
        text = plain_utf8(b64decode(letters + (b"A==" if len(letters) % 4 == 1 else b"=="))).lstrip()
        if _KNOWN_FORMAT.match(text) or _MULTIPART.match(text) or _is_for_cloud_init(text):
            raise RequestError("the guest would ignore this user data: it is still base64-encoded; give it decoded")


def _is_for_cloud_init(text: bytes) -> bool:
    """Return whether the data is printable and has a header of cloud-init's.

    Random bytes, such as a decoded token, may begin with `#!` too.
    """
    try:
        return bool(_PRINTABLE.match(text)) and with_header_first(text) is not None
    except RequestError:
        return True


def _check_cloud_config(text: bytes) -> None:
    """Parse a cloud-config. No list or mapping is constructed, so aliases cannot expand. RequestError."""
    if re.fullmatch(rb"\n*+#cloud-config(?:\\[rn]|[ \t]+\w+: )[^\r\n]*+\s*", text):
        raise RequestError("cloud-init would ignore this user data: it is all on one line; use real line breaks")
    try:
        document = yaml.compose(text_of(text), _LimitedLoader)
    except NotText as error:
        raise RequestError(f"user data: {error}") from None
    except RequestError:
        raise
    except (yaml.YAMLError, ValueError, OverflowError) as error:  # the others: an escape that is no character
        _refuse_no_break_space(text)
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise RequestError(f"user data is not valid YAML{where}; check indentation, tabs and quotes") from None
    if document is not None and document.value and not isinstance(document, yaml.MappingNode):
        _refuse_no_break_space(text)
        raise RequestError("user data: a cloud-config consists of `key: value` pairs, with a space after the colon")


def _refuse_no_break_space(text: bytes) -> None:
    """Raise RequestError for a no-break space where YAML needs a plain one.

    Text from web pages has them. The parser stumbles only lines later.
    """
    if found := re.search(rb"(?m)^[ -]*+(?:\w++:)?\xc2\xa0", text):
        line = text.count(b"\n", 0, found.start()) + 1
        raise RequestError(f"user data, line {line}: write a plain space instead of U+00A0 no-break space") from None


class _LimitedLoader(yaml.SafeLoader):
    """A YAML loader that raises RequestError as soon as a document passes a limit, or has a value that cloud-init can't
    load.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = self._value_count = self._expanded_count = 0
        self._expanded_counts: dict[yaml.Node | None, int] = {}
        """Of each node that was read to its end."""

    def fetch_flow_collection_start(self, token_class: Any) -> None:
        """The scanner reads up to 1,024 brackets ahead of `compose_node`, in quadratic time."""
        _check_depth(self.flow_level + 1)
        super().fetch_flow_collection_start(token_class)

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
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
        self._check_loadable(node, is_key=isinstance(parent, yaml.MappingNode) and index is None)
        return node

    def _check_loadable(self, node: yaml.Node, *, is_key: bool) -> None:
        """One such value makes cloud-init drop the whole document, although its syntax is valid."""
        where, kind = f"user data, line {node.start_mark.line + 1}", node.tag.removeprefix(_YAML_TAG)
        if is_key and not isinstance(node, yaml.ScalarNode):
            raise RequestError(
                f"{where}: a key can't be a list or mapping; put {{{{ }}}} in quotes, "
                "or make `## template: jinja` the first line"
            )
        if not (
            node.tag in self.yaml_constructors or kind == "python/unicode" or (is_key and kind in ("merge", "value"))
        ):
            raise RequestError(f"{where}: put a value that starts with !, = or << in quotes")
        if kind == "timestamp":
            try:
                self.construct_object(node)
            except (ValueError, AttributeError):
                raise RequestError(f"{where}: this date does not exist; correct it, or put it in quotes") from None


def _check_depth(depth: int) -> None:
    if depth > DEPTH_MAX:
        raise RequestError(f"user data is nested more than {DEPTH_MAX} levels deep")

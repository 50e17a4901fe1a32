"""AWS's query protocol, which IAM and STS speak: form parameters in, XML out.

Source: botocore's models of iam (2010-05-08) and sts (2011-06-15), for names, constraints and error codes.

Invariants:
- Pure.
- A parameter that an operation does not implement is refused before the operation runs.
- No message here repeats a parameter's value: it may be a password or a token.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias, TypeVar
from urllib.parse import parse_qsl

from proxy.access.bucket_policy import POLICY_BYTES_MAX
from proxy.access.conditions import MalformedPolicy
from proxy.access.policy_language import PolicyKind, check_readable_by_0_2, parse_policy
from proxy.s3.xml import DECLARATION, escape
from ringstead_common.control_characters import remove_unprintable
from ringstead_common.messages import short_message

VERSIONS: Final = {"iam": "2010-05-08", "sts": "2011-06-15"}
PAGING: Final = "Marker MaxItems"
_PARAMETERS_MAX: Final = 256
_STATUS: Final = {
    "AccessDenied": 403,
    "DeleteConflict": 409,
    "EntityAlreadyExists": 409,
    "ExpiredToken": 403,
    "InvalidClientTokenId": 403,
    "LimitExceeded": 409,
    "MissingAuthenticationToken": 403,
    "NoSuchEntity": 404,
    "NotImplemented": 501,
    "ServiceFailure": 500,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
}
"""All other codes are 400."""
_LISTS: Final = {
    **dict.fromkeys(("ClientIDList", "TagKeys", "ThumbprintList", "TransitiveTagKeys"), ("",)),
    "PolicyArns": (".arn",),
    "Tags": (".Key", ".Value"),
}
"""Parameters that are lists, with the fields of their members."""
_MEMBER: Final = re.compile(r"\w+\.member\.([0-9]{1,3})(\.\w+)?")
_NAME: Final = re.compile(r"[\w+=,.@-]+", re.ASCII)
_PATH: Final = re.compile(r"/(?:[!-~]+/)?")

Xml: TypeAlias = "str | int | Sequence[Xml] | Mapping[str, Xml] | None"
Result: TypeAlias = dict[str, Xml]
"""The content of an answer. Lists become `member` elements, and None is left out."""
T = TypeVar("T")


class Entries(dict[str, int]):
    """A map in an answer, as opposed to a structure."""


class IamError(Exception):
    """A request that is answered with an error document. The message is for the client."""

    def __init__(self, code: str, message: str) -> None:
        message = short_message(message)
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.status = _STATUS.get(code, 400)


def invalid(message: str) -> IamError:
    """Return the error for a parameter that is missing or malformed."""
    return IamError("ValidationError", message)


def check_limit(count: int, count_max: int, what: str) -> None:
    """Refuse a count above its limit. Raises LimitExceeded."""
    if count > count_max:
        raise IamError("LimitExceeded", f"The limit is {count_max} {what}.")


class Parameters:
    """The parameters of a request's query and body. Every method raises IamError for a value that can't be."""

    def __init__(self, query: bytes, body: bytes) -> None:
        try:
            pairs = parse_qsl((query + b"&" + body).decode(), True, errors="strict", max_num_fields=_PARAMETERS_MAX)
        except ValueError:
            raise invalid(f"Parameters must be UTF-8, and at most {_PARAMETERS_MAX}.") from None
        self._values = dict(pairs)
        self.beside_0_2 = False
        """Nodes of release 0.2 may still run, and must be able to read each policy."""
        if len(self._values) < len(set(pairs)):
            raise invalid("A parameter is given twice, with different values.")

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def check_known(self, known: Collection[str]) -> None:
        """Refuse all but these, and those that every request may have."""
        for name, value in self._values.items():
            first, member = name.partition(".")[0], _MEMBER.fullmatch(name)
            if name in ("Action", "Version") or name.startswith("X-Amz-") or (name in _LISTS and not value):
                continue
            if first not in known:
                raise IamError("NotImplemented", f"The parameter {first[:64]!a} is not implemented here.")
            is_member = member is not None and (member[2] or "") in _LISTS.get(first, ())
            if not is_member and (name != first or first in _LISTS):
                raise invalid(f"The parameter {name[:64]!a} is malformed.")

    def text(self, name: str, default: str | None = None, chars_max: int = 2048) -> str:
        """A text; required unless there is a default."""
        value = self._values.get(name, default)
        if value is None or (not value and default is None):
            raise invalid(f"{name} is required.")
        value = value.removeprefix("\ufeff")  # clients send files as they are
        if len(value) > chars_max or remove_unprintable(value, keep="\t\r\n\xa0") != value:
            raise invalid(f"{name} must have at most {chars_max} characters, and no control characters.")
        return value

    def name(self, name: str, default: str | None = None, chars_max: int = 128) -> str:
        """The name of an entity, a policy or a session."""
        value = self.text(name, default, chars_max)
        if not _NAME.fullmatch(value):
            raise invalid(f"{name} must consist of letters, digits and + = , . @ _ -")
        return value

    def path(self, name: str, default: str = "/") -> str:
        value = self.text(name, default, 512)
        if not _PATH.fullmatch(value):
            raise invalid(f"{name} must begin and end with / and consist of printable ASCII characters.")
        return value

    def number(self, name: str, default: int, minimum: int, maximum: int) -> int:
        """A whole number within bounds."""
        value = self._values.get(name, str(default))
        if not re.fullmatch(r"[0-9]{1,9}", value) or not minimum <= int(value) <= maximum:
            raise invalid(f"{name} must be a number from {minimum} to {maximum}.")
        return int(value)

    def choice(self, name: str, choices: Sequence[str], default: str | None = None) -> str:
        """One of some words, in whatever case."""
        value = self.text(name, default).lower()
        for choice in choices:
            if choice.lower() == value:
                return choice
        raise invalid(f"{name} must be one of {', '.join(filter(None, choices))}.")

    def flag(self, name: str) -> bool:
        """Read a parameter that is `true` or `false`. The default is false."""
        return self.choice(name, ("true", "false"), "false") == "true"

    def members(self, name: str, field: str = "", default: str | None = None, chars_max: int = 255) -> list[str]:
        """The members of a list, or one field of each."""
        matches = (_MEMBER.fullmatch(given) for given in self._values if given.startswith(f"{name}."))
        numbers = sorted(dict.fromkeys(found[1] for found in matches if found), key=int)
        return [self.text(f"{name}.member.{number}{field}", default, chars_max) for number in numbers]

    def policy(self, name: str, kind: PolicyKind) -> str:
        """A valid policy document, without an editor's byte-order mark."""
        text = self._values.get(name, "").removeprefix("\ufeff")
        if len(text.encode()) > POLICY_BYTES_MAX:
            raise invalid(f"{name} must not be longer than {POLICY_BYTES_MAX} bytes.")
        try:
            policy = parse_policy(text, kind)
            if self.beside_0_2:
                check_readable_by_0_2(policy)
        except MalformedPolicy as error:
            raise IamError("MalformedPolicyDocument", f"{error}.") from None
        return text

    def page(self, items: Iterable[T], key: Callable[[T], str]) -> tuple[list[T], Result]:
        """One page, and what the answer says about the next. The marker is the last key, so it outlasts deletions."""
        marker = self.text("Marker", "")
        size = self.number("MaxItems", 100, 1, 1000)
        rest = sorted((item for item in items if key(item) > marker), key=key)
        return rest[:size], {
            "IsTruncated": len(rest) > size,
            "Marker": key(rest[size - 1]) if len(rest) > size else None,
        }


def render(root: str, service: str, content: Result) -> bytes:
    namespace = f"https://{service}.amazonaws.com/doc/{VERSIONS[service]}/"
    return f'{DECLARATION}<{root} xmlns="{namespace}">{_content(content)}</{root}>'.encode()


def _content(value: Xml) -> str:
    if isinstance(value, str):
        return escape(value)
    if isinstance(value, Entries):
        return "".join(_content({"entry": {"key": name, "value": one}}) for name, one in value.items())
    if isinstance(value, Mapping):
        return "".join(f"<{name}>{_content(one)}</{name}>" for name, one in value.items() if one is not None)
    if isinstance(value, Sequence):
        return "".join(f"<member>{_content(one)}</member>" for one in value)
    return str(value).lower()

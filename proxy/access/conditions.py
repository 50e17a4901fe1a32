"""Conditions of policies: {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}} as a function of a request.

Problem: a condition that is misread opens a bucket or closes it, and nobody is told. AWS has dozens of operators and
hundreds of keys, most of them about services that are not here.

Idea: a table of keys, each with its kind of value, the actions that have it (from `operations`), and how it is read from a
request; a table of operators for each kind.

What is in neither is refused when the policy is set. Values are parsed then, too, so that a request
pays for a comparison.

A key without a value in this request makes an operator false, and a negated one (StringNotEquals, NotIpAddress) true; with
…IfExists both are true. Where a key has several values, an operator without ForAnyValue or ForAllValues asks whether any
of them matches, and a negated one whether none does.

Sources: "IAM JSON policy elements: Condition operators" and "Creating a condition that tests multiple key values" in the IAM
User Guide; "Blocking public access to your Amazon S3 storage" in the S3 User Guide.

Invariants: pure; a key that an action does not have is absent, whatever the request's headers and parameters say.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import parse_qsl, unquote_to_bytes

from proxy.access.actions import Action
from proxy.access.facts import (
    NO_FACTS as NO_FACTS,
)
from proxy.access.facts import (
    NO_HEADERS as NO_HEADERS,
)
from proxy.access.facts import (
    NO_PARAMETERS,
    VERSION_2,
    plain_grantees,
)
from proxy.access.facts import (
    RequestFacts as RequestFacts,
)
from proxy.access.operations import ACTIONS_WITH, HEADER_OF, X_GRANTS, X_TAGGING
from proxy.access.variables import UNQUOTE, Value, as_wildcards, fill, variables_in
from proxy.forwarding import host_of
from proxy.http.conditions import entity_tags
from proxy.identity.users import User
from proxy.store.bucket_settings.object_lock import moment
from ringstead_common.messages import short


class MalformedPolicy(ValueError):
    """A policy that says what can't be understood or is not implemented. The message is for whoever set it."""


class Context(NamedTuple):
    """All that a condition may depend on."""

    action: Action | str
    """One of S3, or one such as "iam:CreateUser"."""
    user: User | None
    facts: RequestFacts
    now_s: float
    tags: Mapping[str, str] | None = None
    """Of the object; None where nobody looked (see `Policy.is_tagged`)."""
    account: str = ""
    """The one that has the resource."""
    given: Mapping[str, Value] = NO_PARAMETERS
    """What a request to IAM or STS has of their keys, by name in lower case."""


Test: TypeAlias = Callable[[str], bool]
"""Whether a request's value is one of the policy's."""


# ------------------------------------------------------------------------------------------------------------- wildcards


class Patterns:
    """Texts with the wildcards `*` and `?`, of which one must match the whole of another text."""

    __slots__ = ("_exact", "_others", "_prefixes")

    def __init__(self, patterns: Sequence[str]) -> None:
        exact, prefixes, others = [], [], []
        for pattern in patterns:
            if "*" not in pattern and "?" not in pattern:
                exact.append(pattern.translate(UNQUOTE))
            elif pattern.find("*") == len(pattern) - 1 and "?" not in pattern:
                prefixes.append(pattern[:-1].translate(UNQUOTE))
            else:
                others.append(_expression(pattern))
        self._exact = frozenset(exact)
        self._prefixes = tuple(prefixes)
        self._others = tuple(others)

    def match(self, text: str) -> bool:
        """Whether one of the patterns matches."""
        return (
            text.startswith(self._prefixes)
            or text in self._exact
            or (bool(self._others) and any(other.fullmatch(text) is not None for other in self._others))
        )


def _expression(pattern: str) -> re.Pattern[str]:
    """A pattern as a regular expression whose time is bounded by the product of both lengths.

    What stands between two asterisks is looked for once, at its first place (an atomic group): if that one does not lead to
    a match, no later one does.
    """
    first, *rest = (
        ".".join(re.escape(literal.translate(UNQUOTE)) for literal in piece.split("?"))
        for piece in re.sub(r"\*+", "*", pattern).split("*")
    )
    middle = "".join(f"(?>.*?{piece})" for piece in rest[:-1])
    return re.compile(first + middle + (f".*{rest[-1]}" if rest else ""), re.DOTALL)


# ------------------------------------------------------------------------------------------------------------- operators


def _equals(values: Sequence[str]) -> Test:
    return frozenset(values).__contains__


def _equals_ignoring_case(values: Sequence[str]) -> Test:
    folded = frozenset(value.casefold() for value in values)
    return lambda value: value.casefold() in folded


def _like(values: Sequence[str]) -> Test:
    return Patterns(values).match


def _like_arn(values: Sequence[str]) -> Test:
    """Wildcards that do not reach beyond a part of an ARN: what stands between colons, and all after the fifth."""
    patterns = [[Patterns([part]) for part in value.split(":", 5)] for value in values]
    if any(len(parts) != 6 for parts in patterns):
        raise ValueError("an ARN is expected: arn:aws:iam::PROJECT:user/NAME")

    def test(value: str) -> bool:
        parts = value.split(":", 5)
        return len(parts) == 6 and any(all(map(Patterns.match, pattern, parts)) for pattern in patterns)

    return test


def _boolean(values: Sequence[str]) -> Test:
    folded = frozenset(value.lower() for value in values)
    if not folded <= {"true", "false"}:
        raise ValueError("true or false is expected")
    return folded.__contains__


def _compared(
    parse: Callable[[str], float], compare: Callable[[float, float], bool]
) -> Callable[[Sequence[str]], Test]:
    """Operators on numbers and dates."""

    def make(values: Sequence[str]) -> Test:
        limits = [parse(value) for value in values]

        def test(value: str) -> bool:
            try:
                number = parse(value)
            except ValueError:
                return False
            return any(compare(number, limit) for limit in limits)

        return test

    return make


def _number(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError("a number is expected")
    return number


def _date(text: str) -> float:
    """Seconds since 1970, of a date as ISO 8601 writes it or of such a number."""
    if text.replace(".", "", 1).isdecimal():
        return float(text)
    date = datetime.fromisoformat(text)
    return (date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp()


def _in_networks(values: Sequence[str]) -> Test:
    networks = [_network(value) for value in values]

    def test(value: str) -> bool:
        found = _address(value)
        return found is not None and any(
            found[0] == version and found[1] >> shift == prefix for version, prefix, shift in networks
        )

    return test


def _network(text: str) -> tuple[int, int, int]:
    network = ip_network(text.strip(), strict=False)
    shift = network.max_prefixlen - network.prefixlen
    return network.version, int(network.network_address) >> shift, shift


@lru_cache(4096)
def _address(text: str) -> tuple[int, int] | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    address = getattr(address, "ipv4_mapped", None) or address
    return address.version, int(address)


_COMPARISONS: Final[Mapping[str, Callable[[float, float], bool]]] = {
    "Equals": operator.eq,
    "LessThan": operator.lt,
    "LessThanEquals": operator.le,
    "GreaterThan": operator.gt,
    "GreaterThanEquals": operator.ge,
}
_OPERATORS: Final[Mapping[str, tuple[str, Callable[[Sequence[str]], Test], bool]]] = {
    "StringEquals": ("text", _equals, False),
    "StringNotEquals": ("text", _equals, True),
    "StringEqualsIgnoreCase": ("text", _equals_ignoring_case, False),
    "StringNotEqualsIgnoreCase": ("text", _equals_ignoring_case, True),
    "StringLike": ("text", _like, False),
    "StringNotLike": ("text", _like, True),
    "ArnEquals": ("ARN", _like_arn, False),
    "ArnLike": ("ARN", _like_arn, False),
    "ArnNotEquals": ("ARN", _like_arn, True),
    "ArnNotLike": ("ARN", _like_arn, True),
    "Bool": ("truth", _boolean, False),
    "IpAddress": ("address", _in_networks, False),
    "NotIpAddress": ("address", _in_networks, True),
    "NumericNotEquals": ("number", _compared(_number, operator.eq), True),
    "DateNotEquals": ("date", _compared(_date, operator.eq), True),
    **{f"Numeric{name}": ("number", _compared(_number, compare), False) for name, compare in _COMPARISONS.items()},
    **{f"Date{name}": ("date", _compared(_date, compare), False) for name, compare in _COMPARISONS.items()},
}
"""Kind of value, the test of a value, and whether the operator is that test's negation."""
_BY_LOWER_CASE: Final = {name.lower(): name for name in (*_OPERATORS, "Null")}


# ------------------------------------------------------------------------------------------------------------------ keys


class Key(NamedTuple):
    kind: str
    read: Callable[[Context], Value]
    actions: frozenset[Action] | None = None
    """Those that have it; None: all."""
    is_variable: bool = False
    """It depends only on the caller and the account, and so can be a policy variable. With a key that a client chooses, each
    request would compile patterns of its own."""
    per_connection: bool = False
    """It is the same for all of a caller's requests on one connection."""

    def value(self, context: Context) -> Value:
        """What this request has of it; None: nothing."""
        return self.read(context) if self.actions is None or context.action in self.actions else None


def _header(name: bytes) -> Callable[[Context], Value]:
    def read(context: Context) -> Value:
        value = context.facts.headers.get(name)
        return None if value is None else value.decode("utf-8", "replace")

    return read


def _parameter(*names: str) -> Callable[[Context], Value]:
    def read(context: Context) -> Value:
        parameters = context.facts.parameters
        return next((parameters[name] for name in names if name in parameters), None)

    return read


def _second(context: Context) -> Value:
    """The time, in whole seconds: to a policy, requests of the same second are alike."""
    return str(int(context.now_s))


def copy_source_path(value: bytes) -> bytes:
    """BUCKET/KEY from x-amz-copy-source, for policies and for the copy itself. As at AWS, `+` is a space."""
    return unquote_to_bytes(value.partition(b"?versionId=")[0].replace(b"+", b" ")).removeprefix(b"/")


def _copy_source(text: str) -> str:
    return copy_source_path(text.encode("latin-1")).decode(errors="replace")


def _requested_tags(context: Context) -> dict[str, str]:
    return dict(parse_qsl(context.facts.headers.get(X_TAGGING, b"").decode("latin-1"), keep_blank_values=True))


def with_bucket_tags(context: Context) -> Context:
    """The context of a CreateBucket, with aws:RequestTag and aws:TagKeys. Names that differ in case are one key."""
    tags = _requested_tags(context)
    given: dict[str, tuple[str, ...]] = {"aws:tagkeys": tuple(tags)} if tags else {}
    for name, value in tags.items():
        key = f"aws:requesttag/{name.lower()}"
        given[key] = (*given.get(key, ()), value)
    return context._replace(given=given)


def _if_match(text: str) -> str:
    return ",".join(entity_tags(text.encode("latin-1")))


def _if_none_match(text: str) -> str | None:
    """Return the value of the condition key for If-None-Match: `*` or None.

    AWS accepts nothing else. With a made-up ETag a write would overwrite any object.
    """
    return "*" if "*" in entity_tags(text.encode("latin-1")) else None


def _retained_until(context: Context) -> str | None:
    """Return the requested end of retention in seconds since 1970, as it will be stored."""
    until_us = moment(context.facts.headers.get(HEADER_OF["s3:object-lock-retain-until-date"], b"").decode("latin-1"))
    return None if until_us is None else str(until_us // 1_000_000)


def _remaining_days(context: Context) -> Value:
    """A day that has begun counts as a whole one."""
    until_s = _retained_until(context)
    return None if until_s is None else str(math.ceil((int(until_s) - math.ceil(context.now_s)) / 86_400))


def _signature_age(context: Context) -> Value:
    """Return the signature's age in milliseconds, rounded up to seconds as `_second` explains.

    AWS defines it as 0 for version 2.
    """
    signature = context.facts.signature
    if signature.version == VERSION_2:
        return "0"
    return None if signature.signed_s is None else str(max(0, math.ceil(context.now_s) - signature.signed_s) * 1000)


def _normalized(key: str, normalize: Callable[[str], Value]) -> Callable[[Context], Value]:
    """Reads a header that has several spellings."""
    name = HEADER_OF[key]

    def read(context: Context) -> Value:
        value = context.facts.headers.get(name)
        return None if value is None else normalize(value.decode("latin-1"))

    return read


def _of_user(kind: str, read: Callable[[User], Value]) -> Key:
    """A key that describes the caller, and that requests without a signature lack."""
    return Key(
        kind,
        lambda context: read(context.user) if context.user else None,
        is_variable=kind == "text",
        per_connection=True,
    )


def _principal_arn(user: User) -> Value:
    """A user's or role's ARN. An owner has two: the project's root, and one with the name."""
    if user.is_federated:
        return user.names[-1]
    return user.names[1] if user.iam else (f"arn:aws:iam::{user.project}:root", user.names[1])


def _principal_type(context: Context) -> Value:
    user = context.user
    if user is None:
        return "Anonymous"
    if user.is_federated:
        return "FederatedUser"
    return "Account" if user.iam is None else "AssumedRole" if user.iam.is_role else "User"


def _given(name: str, kind: str = "text") -> Key:
    """A key of requests to IAM and STS."""
    lower = name.lower()
    return Key(kind, lambda context: context.given.get(lower))


def _claim(name: str) -> Key:
    """A claim of a web identity: while it asks for a role, and in its session."""

    def read(context: Context) -> Value:
        session = context.user.session if context.user else None
        values = session.claims.get(name) if session else context.given.get(name)
        return None if not values else values[0] if len(values) == 1 else tuple(values)

    return Key("text", read, is_variable=True)


_GRANT_KEYS: Final = tuple(key for key, header in HEADER_OF.items() if header in X_GRANTS)
_READERS: Final[Mapping[str, Callable[[Context], Value]]] = {
    **{key: _header(header) for key, header in HEADER_OF.items() if not key.endswith("/")},
    **{key: _normalized(key, plain_grantees) for key in _GRANT_KEYS},
    "s3:delimiter": _parameter("delimiter"),
    "s3:if-match": _normalized("s3:if-match", _if_match),
    "s3:if-none-match": _normalized("s3:if-none-match", _if_none_match),
    "s3:max-keys": _parameter("max-keys", "max-uploads"),
    "s3:object-lock-remaining-retention-days": _remaining_days,
    "s3:object-lock-retain-until-date": _retained_until,
    "s3:ObjectCreationOperation": lambda context: "true" if context.facts.creates else "false",
    "s3:prefix": _parameter("prefix"),
    "s3:RequestObjectTagKeys": lambda context: tuple(_requested_tags(context)) or None,
    "s3:versionid": _parameter("versionId"),
    "s3:x-amz-copy-source": _normalized("s3:x-amz-copy-source", _copy_source),
}
"""For the keys that only some operations have."""
_KINDS: Final = {
    "s3:max-keys": "number",
    "s3:object-lock-remaining-retention-days": "number",
    "s3:object-lock-retain-until-date": "date",
    "s3:ObjectCreationOperation": "truth",
    "s3:x-amz-server-side-encryption-aws-kms-key-id": "ARN",
}
"""Of those that are not text."""
_SPELLINGS: Final[Mapping[str, Callable[[str], str]]] = {
    **dict.fromkeys(_GRANT_KEYS, plain_grantees),
    "s3:if-match": lambda value: value.strip('"'),
    "s3:x-amz-copy-source": lambda value: value.removeprefix("/"),
}
"""Gives a policy's value the spelling that a request's value has."""
_KEYS: Final[Mapping[str, Key]] = {
    "aws:CurrentTime": Key("date", _second),
    "aws:EpochTime": Key("date", _second),
    "aws:PrincipalAccount": _of_user("text", lambda user: user.project),
    "aws:PrincipalArn": _of_user("ARN", _principal_arn),
    "aws:PrincipalType": Key("text", _principal_type, is_variable=True),
    "aws:TokenIssueTime": _of_user("date", lambda user: str(user.session.issued_s) if user.session else None),
    **{
        f"{service}:ResourceAccount": Key(
            "text", lambda context: context.account.removeprefix("AUTH_"), is_variable=True
        )
        for service in ("aws", "s3")
    },
    **{
        name: _given(name) for name in ("sts:ExternalId", "sts:RoleSessionName", "sts:TransitiveTagKeys", "aws:TagKeys")
    },
    **{name: _given(name, "ARN") for name in ("iam:PermissionsBoundary", "iam:PolicyARN")},
    # Only AWS's services send these two, so no request has them.
    "aws:SourceAccount": Key("text", lambda _: None),
    "aws:SourceArn": Key("ARN", lambda _: None),
    **{name: _of_user("truth", lambda _: "false") for name in ("aws:PrincipalIsAWSService", "aws:ViaAWSService")},
    "aws:Referer": Key("text", _header(b"referer")),
    "aws:SecureTransport": Key(
        "truth", lambda context: "true" if context.facts.secure else "false", per_connection=True
    ),
    "aws:SourceIp": Key("address", lambda context: host_of(context.facts.client) or None, per_connection=True),
    "aws:UserAgent": Key("text", _header(b"user-agent")),
    "aws:userid": _of_user("text", lambda user: user.unique_id),
    "aws:username": _of_user(
        "text", lambda user: None if user.iam and (user.iam.is_role or user.is_federated) else user.name
    ),
    "s3:authType": Key("text", lambda context: context.facts.signature.auth_type),
    "s3:signatureAge": Key("number", _signature_age),
    "s3:signatureversion": Key("text", lambda context: context.facts.signature.version),
    "s3:TlsVersion": Key("number", lambda context: context.facts.tls_version or None),
    "s3:x-amz-content-sha256": Key("text", lambda context: context.facts.signature.payload),
    **{key: Key(_KINDS.get(key, "text"), read, ACTIONS_WITH[key]) for key, read in _READERS.items()},
}
_KEYS_BY_LOWER_CASE: Final = {name.lower(): name for name in _KEYS}
EXISTING_TAG: Final = "s3:existingobjecttag/"
_REQUESTED_TAG: Final = "s3:requestobjecttag/"
_PRINCIPAL_TAG: Final = "aws:principaltag/"
_CLAIM: Final = re.compile(r"(?:localhost|[\w-]+(?:[./]|:\d)\S*):[\w.-]+")
"""An issuer's URL without the scheme, a colon, and a claim."""
_WHO: Final = frozenset(("aws:PrincipalAccount", "aws:PrincipalArn", "aws:userid"))
_WIDEST: Final = {4: 8, 6: 32}
"""The shortest prefix of a network that is not everybody, by IP version."""


def _key(name: str) -> tuple[str, Key]:
    known = _KEYS_BY_LOWER_CASE.get(name.lower())
    if known is not None:
        return known, _KEYS[known]
    if name.lower().startswith(EXISTING_TAG) and len(name) > len(EXISTING_TAG):
        tag = name[len(EXISTING_TAG) :]
        return name, Key("text", lambda context: (context.tags or {}).get(tag), ACTIONS_WITH["s3:ExistingObjectTag/"])
    if name.lower().startswith(_REQUESTED_TAG) and len(name) > len(_REQUESTED_TAG):
        tag = name[len(_REQUESTED_TAG) :]
        return name, Key(
            "text", lambda context: _requested_tags(context).get(tag), ACTIONS_WITH["s3:RequestObjectTag/"]
        )
    if name.lower().startswith(_PRINCIPAL_TAG):
        tag = name.lower().removeprefix(_PRINCIPAL_TAG)
        return name, _of_user("text", lambda user: user.iam.tags.get(tag) if user.iam else None)
    if name.lower().startswith(("aws:requesttag/", "aws:resourcetag/", "iam:resourcetag/")):
        return name, _given(name)
    if _CLAIM.fullmatch(name):
        return name, _claim(name.lower())
    known_names = ", ".join(
        (*_KEYS, "aws:PrincipalTag/NAME", "s3:ExistingObjectTag/NAME", "s3:RequestObjectTag/NAME", "ISSUER:CLAIM")
    )
    raise MalformedPolicy(f"The condition key {short(name)} is not implemented; the supported keys are {known_names}")


def variable_keys(texts: Sequence[str]) -> dict[str, Key]:
    """The keys of the policy variables in some texts. Raises MalformedPolicy."""
    try:
        keys = {name: _key(name)[1] for text in texts for name in variables_in(text)}
    except ValueError as error:
        raise MalformedPolicy(f"Invalid policy variable: {error}") from None
    for name, key in keys.items():
        if not key.is_variable:
            raise MalformedPolicy(f"{short(name)} can't be a policy variable; use a key that describes the caller")
    return keys


# ------------------------------------------------------------------------------------------------------------ conditions


class Condition(NamedTuple):
    """A condition on the value of one key."""

    name: str
    key: Key
    holds: Callable[[Mapping[str, Value]], bool]
    """Given the request's values of all keys that the policy uses."""
    narrows: bool = False
    """It keeps an Allow from being for everybody."""
    variables: Mapping[str, Key] = {}


def parse_condition(written: str, key_name: str, values: Sequence[str], *, variables: bool = False) -> Condition:
    """One operator on one key; `variables`: whether the policy's language has them. Raises MalformedPolicy."""
    quantifier, colon, name = written.rpartition(":")
    if colon and quantifier.lower() not in ("foranyvalue", "forallvalues"):
        raise MalformedPolicy(f"Unknown condition operator {short(written)}")
    if_exists = name.lower().endswith("ifexists")
    known = _BY_LOWER_CASE.get(name.lower().removesuffix("ifexists"))
    if known is None or (known == "Null" and (if_exists or colon)):
        raise MalformedPolicy(f"The condition operator {short(written)} is not implemented")
    key_name, key = _key(key_name)
    if known == "Null":
        return Condition(key_name, key, _null(written, key_name, values))
    kind, make, negated = _OPERATORS[known]
    if kind != key.kind and (kind, key.kind) != ("text", "ARN"):
        raise MalformedPolicy(
            f"The condition operator {short(written)} does not go with {short(key_name)}, a {key.kind}"
        )
    if key_name in _SPELLINGS:
        values = [_SPELLINGS[key_name](value) for value in values]
    varies = variables and kind in ("text", "ARN") and any("${" in value for value in values)
    try:
        fixed = make([as_wildcards(value) for value in values] if varies else values)
    except (ValueError, OverflowError) as error:
        raise MalformedPolicy(f"Invalid value for {short(key_name)} in {short(written)}: {error}") from None
    missing = if_exists or quantifier.lower() == "forallvalues" or (negated and not colon)

    combine = all if quantifier.lower() == "forallvalues" or (negated and not colon) else any

    def holds(request: Mapping[str, Value]) -> bool:
        value = request[key_name]
        if value is None or (colon and not value):
            return missing
        test = make(fill(values, request, patterns=make in (_like, _like_arn))) if varies else fixed
        return combine(test(one) is not negated for one in ((value,) if isinstance(value, str) else value))

    if varies:
        return Condition(key_name, key, holds, variables=variable_keys(values))
    return Condition(key_name, key, holds, not negated and not missing and _narrows(known, key_name, values))


def _null(written: str, key_name: str, values: Sequence[str]) -> Callable[[Mapping[str, Value]], bool]:
    try:
        absent = _boolean(values)
    except ValueError as error:
        raise MalformedPolicy(f"Invalid value for {short(key_name)} in {short(written)}: {error}") from None
    return lambda request: absent("true" if request[key_name] is None else "false")


def _narrows(name: str, key_name: str, values: Sequence[str]) -> bool:
    """Whether these values are a fixed circle of people, as AWS defines what is not public."""
    if key_name == "aws:SourceIp":
        networks = [ip_network(value.strip(), strict=False) for value in values]
        return all(network.prefixlen >= _WIDEST[network.version] for network in networks)
    if key_name not in _WHO:
        return False
    return name in ("StringEquals", "StringEqualsIgnoreCase") or not any(
        "*" in value or "?" in value for value in values
    )

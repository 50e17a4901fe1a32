"""A policy of MinIO as one that allows the same requests here.

Problem: both servers read AWS's policy language, with different meanings. In MinIO `s3:GetObject` also reads old versions,
and `photos/*` also names the bucket. A copied Allow would break applications, and a copied Deny would stop denying.

Idea: rewrite each statement. `actions` gives our actions; resources are rewritten for what MinIO compares them with;
conditions are kept if they are known to mean the same.

Rejected: a second evaluator with MinIO's rules. Operators could not read or edit such policies with AWS's tools.

Source: `Statement.IsAllowed` and `Resource.Match` in MinIO's policy package; `getConditionValues` in its server.

Invariants: pure. What can't be translated is reported, and errs towards refusing: an Allow is dropped, and a Deny widened.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from proxy.access.conditions import MalformedPolicy, parse_condition
from proxy.access.policy import BUCKET_ARN
from ringstead.commands.imports.iam.actions import Scope, covered, covers_all, our_actions, without_counterpart
from ringstead.commands.imports.iam.export import Condition, Statement

_NAME_KEYS: Final = ("aws:username", "aws:userid", "ldap:username")
"""In MinIO each is the user's name, also for the user's service accounts."""
_NAME_VARIABLE: Final = re.compile(rf"\$\{{(?:{'|'.join(_NAME_KEYS)})\}}")
_OTHER_VARIABLE: Final = re.compile(rf"(?!{_NAME_VARIABLE.pattern})\$\{{[^}}]*\}}?")
_SAME_KEYS: Final = re.compile(
    r"aws:(SourceIp|SecureTransport|CurrentTime|Referer|UserAgent)"
    r"|s3:(prefix|delimiter|max-keys|authType|signatureversion|x-amz-.*|object-lock-(mode|legal-hold)"
    r"|(Existing|Request)ObjectTag/.+|RequestObjectTagKeys)"
)
_OTHER_OPERATORS: Final = re.compile(r"For\w+:\w+Not\w+|NumericNotEquals")
"""MinIO negates these after their quantifier, or fails them for a missing key."""
_NOTHING: Final = {"Effect": "Allow", "Action": "sts:GetCallerIdentity", "Resource": "*"}
"""A policy needs a statement, and every caller has this right anyway."""


class Translation(NamedTuple):
    """A policy document, and how it differs from the original."""

    document: str
    differences: tuple[str, ...]


def translate(statements: Sequence[Statement], name_key: str) -> Translation:
    """`name_key` is the condition key that has a caller's name in MinIO."""
    written: list[dict[str, Any]] = []
    differences: list[str] = []
    for statement in statements:
        if statement.allows and (lost := without_counterpart(statement)):
            differences.append(f"Ringstead has no {', '.join(lost)}")
        if not covered(statement):
            continue
        if not statement.allows and len(covered(statement) & {"ListBucket", "ListBucketVersions"}) == 1:
            differences.append("its Deny stops listings of versions; in MinIO the other list action could allow them")
        obstacles = list(_obstacles(statement, name_key))
        if obstacles:
            outcome = "an Allow is left out" if statement.allows else "a Deny now applies without it"
            differences.append(f"{', '.join(obstacles)} can't be translated, so {outcome}")
        if not (obstacles and statement.allows):
            written += _rewritten(statement if statement.allows else _widened(statement, name_key), name_key)
    document = json.dumps({"Version": "2012-10-17", "Statement": written or [_NOTHING]}, separators=(",", ":"))
    return Translation(_NAME_VARIABLE.sub(f"${{{name_key}}}", document), tuple(dict.fromkeys(differences)))


def _obstacles(statement: Statement, name_key: str) -> Iterator[str]:
    for arn in (*statement.resources, *statement.not_resources):
        yield from _OTHER_VARIABLE.findall(arn)
    if statement.resources and statement.not_resources:
        yield "NotResource beside Resource"
    for condition in statement.conditions:
        if not _means_the_same(condition, statement, name_key):
            yield f"{condition.operator} on {condition.key}"


def _widened(deny: Statement, name_key: str) -> Statement:
    """The Deny without its obstacles."""
    if any(name.startswith(("admin:", "sts:")) for name in deny.actions):  # MinIO then ignores the resources
        deny = replace(deny, resources=(), not_resources=())
    return replace(
        deny,
        resources=tuple(_OTHER_VARIABLE.sub("*", arn) for arn in deny.resources),
        not_resources=tuple(arn for arn in deny.not_resources if not (deny.resources or _OTHER_VARIABLE.search(arn))),
        conditions=tuple(one for one in deny.conditions if _means_the_same(one, deny, name_key)),
    )


def _means_the_same(condition: Condition, statement: Statement, name_key: str) -> bool:
    operator, key, values = condition
    if not values or _OTHER_OPERATORS.fullmatch(operator) or any(map(_OTHER_VARIABLE.search, values)):
        return False
    if key in _NAME_KEYS:
        if sum(one.operator == operator and one.key in _NAME_KEYS for one in statement.conditions) > 1:
            return False  # they would become one entry
        key = name_key
    elif not _SAME_KEYS.fullmatch(key):
        return False
    if key in ("aws:Referer", "aws:UserAgent") and not (
        operator.startswith("String") and all(one.strip("*") for one in values)
    ):
        return False  # without the header, MinIO has an empty value and we have none
    if key.startswith("s3:ExistingObjectTag") and covered(statement) & {"PutObject", "DeleteObject"}:
        return False  # MinIO reads the request's tags there
    try:
        parse_condition(operator, key, values)
    except MalformedPolicy:
        return False
    return True


def _rewritten(statement: Statement, name_key: str) -> Iterator[dict[str, Any]]:
    common: dict[str, Any] = {"Effect": "Allow" if statement.allows else "Deny"}
    for operator, key, values in sorted(statement.conditions):
        common.setdefault("Condition", {}).setdefault(operator, {})[name_key if key in _NAME_KEYS else key] = values
    patterns = _patterns(statement)
    if covers_all(statement) and not statement.not_resources and patterns and _are_whole_buckets(patterns):
        names = {name for scope in (Scope.BUCKET, Scope.OBJECT) for name in _resources(patterns, scope)}
        yield {**common, "Action": "s3:*", "Resource": sorted(names)}
        return
    for scope, actions in our_actions(statement).items():
        resources = _resources(patterns, scope)
        if resources:
            yield {**common, "Action": actions, "NotResource" if statement.not_resources else "Resource": resources}
        elif statement.not_resources:
            yield {**common, "Action": actions, "Resource": "*"}


def lists_all_buckets(statement: Statement) -> bool:
    """Whether a statement allows an unfiltered ListBuckets."""
    applies = bool(_resources(_patterns(statement), Scope.ACCOUNT)) != bool(statement.not_resources)
    return applies and statement.allows and "ListAllMyBuckets" in covered(statement)


def _patterns(statement: Statement) -> list[str]:
    arns = statement.not_resources or statement.resources or ("*",)
    return [arn.removeprefix(BUCKET_ARN) for arn in arns if arn == "*" or arn.startswith(BUCKET_ARN)]


def _are_whole_buckets(patterns: Sequence[str]) -> bool:
    return all(
        re.fullmatch(r"[^/]*\*|[^/*?]+\*?/\*", one) or ("/" not in one and f"{one}/*" in patterns) for one in patterns
    )


def _resources(patterns: Sequence[str], scope: Scope) -> list[str]:
    buckets = [bucket for pattern in patterns for bucket in _buckets(pattern)]
    match scope:
        case Scope.ACCOUNT:  # MinIO compares a bucket without a name
            names = ["*" for bucket in buckets if not bucket.strip("*")]
        case Scope.BUCKET:
            names = buckets
        case Scope.BUCKET_OF_OBJECT:
            names = [f"{bucket}/*" for bucket in buckets]
        case Scope.OBJECT:  # MinIO also compares an exact name without the key's last slash
            names = [*patterns, *(f"{one}/" for one in patterns if re.fullmatch(r"[^*?]+/[^*?/]+", one))]
    return sorted({BUCKET_ARN + name for name in names if name})


def _buckets(pattern: str) -> Iterator[str]:
    """Patterns for the buckets that a resource names in MinIO, where it must equal BUCKET or match BUCKET/."""
    if re.fullmatch(r"[^/]*\*|[^/*?]+", pattern):
        yield pattern
    if found := re.fullmatch(r"([^/]*)[/?]\**", pattern):
        yield found[1]

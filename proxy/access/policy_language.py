"""AWS's policy language: a JSON document as a `Policy`, or a message that says what is wrong with it.

Problem: a statement that is understood only in part lets in whom it should not.

Idea: what this store does not know (an element, an operator, a key) is refused when the policy is set. Identity policies are
often written for AWS and name actions of other services. An unknown action is accepted in them, unless it is one of S3 and a
misspelling would widen access: in a Deny, or in the NotAction of an Allow.

Projects stand where AWS has accounts: `arn:aws:iam::PROJECT:root` or `PROJECT` is a whole project.

Source: "AWS JSON policy elements: NotPrincipal" and "Policy evaluation logic" in the IAM User Guide.

Invariant: pure.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, Final

from proxy.access.actions import OF_ACCOUNTS, WITHOUT_REQUESTS, Action
from proxy.access.conditions import Condition, MalformedPolicy, Patterns, parse_condition, variable_keys
from proxy.access.policy import BUCKET_ARN, Policy, Statement
from proxy.identity.users import is_name
from ringstead_common.messages import short
from ringstead_common.text import BadJson, json_document


class PolicyKind(Enum):
    """What a policy belongs to."""

    BUCKET = "bucket policy"
    IDENTITY = "user, group, role or session policy"
    TRUST = "trust policy"


ANY_USER: Final = "/users"
"""What `*` means in a trust policy's Allow: whoever signs, but no web identity. No project has this name."""
_VERSIONS: Final = ("2012-10-17", "2008-10-17")
_COMMON: Final = ("Sid", "Effect", "Action", "NotAction", "Condition")
_ELEMENTS: Final = {
    PolicyKind.BUCKET: (*_COMMON, "Principal", "NotPrincipal", "Resource", "NotResource"),
    PolicyKind.IDENTITY: (*_COMMON, "Resource", "NotResource"),
    PolicyKind.TRUST: (*_COMMON, "Principal"),
}
_PRINCIPAL: Final = re.compile(
    r"arn:aws:(?:iam::([^:/]+):(?:user|role)/[^*]+|sts::([^:/]+):assumed-role/[^/*]+/[^/*]+)"
)
_PROJECT: Final = re.compile(r"arn:aws:iam::([^:/]+):root")
_PROVIDER: Final = re.compile(r"arn:aws:iam::[^:/]+:oidc-provider/\S+")
_ACTION: Final = re.compile(r"\*|[a-z0-9-]+:[a-z0-9*?]+")
BUCKET_ACTIONS: Final = frozenset(Action) - OF_ACCOUNTS - {Action.DELETE_OBJECTS}
"""What a bucket's policy can be about."""
_OF_BUCKETS: Final = frozenset(
    f"s3:{name.lower()}"
    for name in (*(one.value for one in BUCKET_ACTIONS - {Action.MANAGE_BUCKET}), *WITHOUT_REQUESTS)
)
_KNOWN_ACTIONS: Final = {
    PolicyKind.BUCKET: _OF_BUCKETS,
    PolicyKind.IDENTITY: _OF_BUCKETS | {"s3:createbucket", "s3:listallmybuckets"},
    PolicyKind.TRUST: frozenset(
        ("sts:assumerole", "sts:assumerolewithwebidentity", "sts:tagsession", "sts:setsourceidentity")
    ),
}
_AFTER_0_2: Final = (
    "aws:PrincipalIsAWSService", "aws:ViaAWSService", "s3:authType", "s3:if-", "s3:locationconstraint", "s3:object-lock-",
    "s3:ObjectCreationOperation", "s3:RequestObjectTagKeys", "s3:signature", "s3:TlsVersion", "s3:versionid",
    "s3:x-amz-object-ownership", "s3:x-amz-website-redirect-location", "aws:RequestTag/", "aws:ResourceTag/",
    "aws:TagKeys", "iam:ResourceTag/", "sts:TransitiveTagKeys",
)  # fmt: skip
"""How the condition keys begin that release 0.2 does not know."""


def check_readable_by_0_2(policy: Policy) -> None:
    """Refuse a condition key that would make a node of release 0.2 deny every request. Raises MalformedPolicy."""
    unknown = tuple(map(str.lower, _AFTER_0_2))
    for statement in policy.statements:
        for name in statement.keys:
            if name.lower().startswith(unknown):
                raise MalformedPolicy(
                    f"The condition key {name} works once all nodes are upgraded (ringstead upgrade finish)"
                )


def parse_policy(text: str, kind: PolicyKind) -> Policy:
    """A policy. Raises MalformedPolicy with a message for whoever wrote it."""
    try:
        root = json_document(text, unique_keys=True)  # a repeated key would silently drop a condition
        json.dumps(root, ensure_ascii=False).encode()  # JSON can escape what is no character
    except BadJson as error:
        raise MalformedPolicy(f"Policies must be valid JSON: {error}") from None
    except UnicodeEncodeError:
        raise MalformedPolicy("Policies must be valid JSON: a \\u escape is half of a surrogate pair") from None
    except RecursionError:
        raise MalformedPolicy("Policies must be valid JSON: it is nested too deeply") from None
    if not isinstance(root, dict):
        raise MalformedPolicy("Policies must be valid JSON and the first byte must be '{'")
    _only(root, ("Version", "Id", "Statement"), "policy")
    version = root.get("Version", "2008-10-17")
    if version not in _VERSIONS:
        raise MalformedPolicy(f"The policy must contain a valid version string: {' or '.join(_VERSIONS)}")
    if not isinstance(root.get("Id", ""), str):
        raise MalformedPolicy("Id must be a string")
    written = root.get("Statement")
    if isinstance(written, dict):
        written = [written]
    if not isinstance(written, list) or not written:
        raise MalformedPolicy("Missing required field Statement")
    statements = [_statement(one, index, kind, version == _VERSIONS[0]) for index, one in enumerate(written, 1)]
    if len({one.label for one in statements}) < len(statements):
        raise MalformedPolicy("Two statements have the same Sid")
    return Policy(statements)


def _only(found: Mapping[str, Any], known: Iterable[str], where: str) -> None:
    for name in found:
        if name not in known:
            raise MalformedPolicy(f"Unknown field {short(name)} in a {where}")


def _statement(written: object, index: int, kind: PolicyKind, variables: bool) -> Statement:
    """One statement; `variables`: whether the policy's version of the language has them."""
    if not isinstance(written, dict):
        raise MalformedPolicy("Each Statement must be an object")
    _only(written, _ELEMENTS[kind], f"statement of a {kind.value}")
    sid = written.get("Sid", "")
    if not isinstance(sid, str):
        raise MalformedPolicy("Sid must be a string")
    effect = written.get("Effect")
    if effect not in ("Allow", "Deny"):
        raise MalformedPolicy(f"Invalid effect: {effect!s:.64}")
    allows = effect == "Allow"
    if allows and "NotPrincipal" in written:
        raise MalformedPolicy("NotPrincipal can only be used with the effect Deny")
    principals = None if kind is PolicyKind.IDENTITY else _principals(written, kind)
    if kind is PolicyKind.TRUST and allows and principals is None:
        principals = frozenset((ANY_USER,))
    actions = _actions(written, kind, allows)
    resources = ["*"] if kind is PolicyKind.TRUST else _resources(written, kind)
    conditions = _conditions(written.get("Condition", {}), variables)
    keys = variable_keys(resources) if variables else {}
    for condition in conditions:
        keys |= {condition.name: condition.key, **condition.variables}
    return Statement(
        label=sid or f"statement {index}",
        allows=allows,
        principals=principals,
        not_principal="NotPrincipal" in written,
        actions=actions,
        not_action="NotAction" in written,
        resources=tuple(resources),
        not_resource="NotResource" in written,
        has_variables=variables and any("${" in resource for resource in resources),
        conditions=tuple(conditions),
        keys=keys,
    )


def _one_of(written: Mapping[str, Any], *names: str) -> tuple[str, list[str]]:
    """Which of two elements a statement has, and its values."""
    found = [name for name in names if name in written]
    if len(found) != 1:
        raise MalformedPolicy(f"A statement must have either {' or '.join(names)}")
    return found[0], _texts(written[found[0]], found[0])


def _texts(value: object, name: str) -> list[str]:
    """One text or a list of them."""
    values = value if isinstance(value, list) else [value]
    texts = [one for one in values if isinstance(one, str)]
    if not texts or len(texts) < len(values):
        raise MalformedPolicy(f"{short(name)} must be a string or a list of strings")
    return texts


def _principals(written: Mapping[str, Any], kind: PolicyKind) -> frozenset[str] | None:
    """Whom a statement names; None: everybody."""
    found = [name for name in ("Principal", "NotPrincipal") if name in written]
    if len(found) != 1:
        raise MalformedPolicy("A statement must have either Principal or NotPrincipal")
    element = found[0]
    value = {"AWS": "*"} if written[element] == "*" else written[element]
    if isinstance(value, dict) and set(value) == {"Service"} and kind is not PolicyKind.TRUST:
        allows = element == "Principal" and written.get("Effect") == "Allow"
        if allows and set(_texts(value["Service"], element)) <= {"logging.s3.amazonaws.com", "s3.amazonaws.com"}:
            return (
                frozenset()
            )  # AWS needs this for access logs and inventories. Here they need no policy: it names no user
    types = ("AWS", "Federated") if kind is PolicyKind.TRUST else ("AWS",)
    if not isinstance(value, dict) or not value or not set(value) <= set(types):
        expected = " or ".join(f'{{"{name}": …}}' for name in types)
        raise MalformedPolicy(f'Invalid principal in policy: "*" or {expected} is expected')
    named = _texts(value["AWS"], element) if "AWS" in value else []
    providers = _texts(value["Federated"], element) if "Federated" in value else []
    if not all(map(_PROVIDER.fullmatch, providers)):
        raise MalformedPolicy("Invalid principal in policy: Federated takes arn:aws:iam::PROJECT:oidc-provider/ISSUER")
    if "*" in named:
        if element == "NotPrincipal":
            raise MalformedPolicy("NotPrincipal must not be everybody")
        return frozenset((ANY_USER, *providers)) if providers else None
    names = frozenset((*map(_principal, named), *providers))
    if element == "Principal":
        return names
    # At AWS a project (account) in NotPrincipal does not exempt its users. Whoever names one alone means something else.
    arns = frozenset(name for name in names if ":" in name)
    if not names - arns <= {arn.split(":")[4] for arn in arns}:
        raise MalformedPolicy("NotPrincipal exempts users, not projects: name arn:aws:iam::PROJECT:user/NAME")
    return arns


def _principal(written: str) -> str:
    """A project's name, or the ARN of a user, a role or a session."""
    arn = _PRINCIPAL.fullmatch(written)
    if arn is not None and is_name(arn[1] or arn[2]):
        return written
    root = _PROJECT.fullmatch(written)
    project = root[1] if root is not None else written
    if not is_name(project):
        raise MalformedPolicy(
            f"Invalid principal in policy: {short(written, 128)}; write PROJECT, arn:aws:iam::PROJECT:root, "
            "arn:aws:iam::PROJECT:user/NAME or arn:aws:iam::PROJECT:role/NAME"
        )
    return project


def _actions(written: Mapping[str, Any], kind: PolicyKind, allows: bool) -> Patterns:
    """The actions that a statement names."""
    element, patterns = _one_of(written, "Action", "NotAction")
    restricts = allows == (element == "NotAction")
    for pattern in patterns:
        lower = pattern.lower()
        if not allows and element == "Action" and lower.startswith("kms:"):
            raise MalformedPolicy(f"Denying {short(pattern)} would have no effect here; deny the S3 actions instead")
        must_exist = kind is not PolicyKind.IDENTITY or (restricts and lower.startswith("s3:"))
        if not _ACTION.fullmatch(lower) or (must_exist and not any(map(Patterns([lower]).match, _KNOWN_ACTIONS[kind]))):
            raise MalformedPolicy(f"Policy has invalid action: {short(pattern)}")
    return Patterns([pattern.lower() for pattern in patterns])


def _resources(written: Mapping[str, Any], kind: PolicyKind) -> list[str]:
    """The ARNs that a statement names."""
    _, resources = _one_of(written, "Resource", "NotResource")
    beginning = BUCKET_ARN if kind is PolicyKind.BUCKET else "arn:"
    for arn in resources:
        if arn != "*" and (not arn.startswith(beginning) or arn == BUCKET_ARN or arn.count(":") < 5):
            raise MalformedPolicy(f"Policy has invalid resource: {short(arn, 128)}")
    return resources


def _conditions(written: object, variables: bool) -> list[Condition]:
    """All conditions of a statement."""
    if not isinstance(written, dict):
        raise MalformedPolicy("Condition must be an object")
    found = []
    for operator, keys in written.items():
        if not isinstance(keys, dict) or not keys:
            raise MalformedPolicy(f"The condition operator {short(operator)} needs an object of keys and values")
        for key, value in keys.items():
            found.append(parse_condition(operator, key, _values(value, key), variables=variables))
    return found


def _values(value: object, key: str) -> list[str]:
    """A condition's values as texts: tools write true and 10 with and without quotation marks."""
    values = value if isinstance(value, list) else [value]
    if not values or not all(isinstance(one, (str, int, float)) for one in values):
        raise MalformedPolicy(f"The condition key {short(key)} needs a value or a list of values")
    return [str(one).lower() if isinstance(one, bool) else str(one) for one in values]

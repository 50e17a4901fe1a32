"""What the policies of an IAM user or a role's session say about a request, and who may assume a role.

A caller's own policies grant. A permissions boundary and session policies are *ceilings*: they grant nothing, and each must
allow the request too. A resource's policy (a bucket's, or a role's trust policy) counts as follows:

    it names                       same project              another project
    the user, the session, or *    is enough                 the caller's policies must allow it, too
    the role                       is enough below ceilings  the same
    the project                    adds nothing              the same

Source: "Policy evaluation logic" in the IAM User Guide.

Invariant: pure. An explicit deny in any policy beats every allow.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from proxy.access.conditions import Context, MalformedPolicy
from proxy.access.policy import UNREADABLE, Policy
from proxy.access.policy_language import ANY_USER, PolicyKind, parse_policy
from proxy.identity.users import IamPrincipal, User


class PolicyVerdict(NamedTuple):
    """What a caller's own policies say."""

    denial: str
    """The statement that denies the request; "": none does."""
    allowed: bool
    """A policy grants it, and every ceiling allows it."""
    below_ceilings: bool


_OF_OWNERS: Final = PolicyVerdict("", True, True)


@lru_cache(1024)
def _stored(text: str, kind: PolicyKind) -> Policy:
    try:
        return parse_policy(text, kind)
    except MalformedPolicy:
        return UNREADABLE


@lru_cache(1024)
def combined(texts: tuple[str, ...]) -> Policy:
    """Several identity policies as one."""
    return Policy([statement for text in texts for statement in _stored(text, PolicyKind.IDENTITY).statements])


def needs_tags(principal: IamPrincipal) -> bool:
    """Whether a caller's rights depend on the tags of objects."""
    return any(combined(texts).is_tagged for texts in (principal.policies, *principal.ceilings))


def verdict_of(user: User, context: Context, arn: str) -> PolicyVerdict:
    """What the caller's own policies say. A project's owners have none, and need none."""
    if user.iam is None:
        return _OF_OWNERS
    denial, granted = combined(user.iam.policies).decide(context, arn)
    below = True
    for ceiling in user.iam.ceilings:
        label, allowed = combined(ceiling).decide(context, arn)
        if not allowed and ceiling in user.iam.restrictions:
            label = label or "the limits"
        denial, below = denial or label, below and allowed
    return PolicyVerdict(denial, granted and below and not denial, below)


def direct_names(user: User, verdict: PolicyVerdict) -> tuple[str, ...]:
    """The names under which a resource of the caller's own project can give what the caller's policies don't."""
    return user.names[1:] if verdict.below_ceilings else user.names[-1:]


def may_assume(user: User, context: Context, role_arn: str, trust_policy: str) -> bool:
    """Whether a caller may assume a role. Unlike at AWS, no trust policy lifts a caller's ceilings."""
    verdict = verdict_of(user, context, role_arn)
    trust = _stored(trust_policy, PolicyKind.TRUST)
    denial, trusted = trust.decide(context, role_arn, (*user.names, ANY_USER))
    if verdict.denial or denial or not trusted or not verdict.below_ceilings:
        return False
    if verdict.allowed:
        return True
    return user.account == context.account and trust.decide(context, role_arn, (*user.names[1:], ANY_USER))[1]


def trusts_provider(context: Context, provider_arn: str, trust_policy: str) -> bool:
    """Whether a role is open to a web identity, whose claims are in the context."""
    denial, trusted = _stored(trust_policy, PolicyKind.TRUST).decide(context, "", (provider_arn,))
    return trusted and not denial

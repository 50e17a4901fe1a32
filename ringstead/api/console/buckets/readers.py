"""Who can read a bucket, in one sentence. Pure.

Three things open a bucket: its policy, its S3 ACL and its Swift ACL. `ContainerSettings` has the ACLs as far as the public
access block leaves them in force.

Invariant: the sentence never understates what these allow. A Deny is mentioned but not subtracted. ACLs of single objects
and signed URLs are not settings of the bucket; the page says so beside the sentence.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from proxy.access.actions import Action
from proxy.access.bucket_policy import compiled
from proxy.access.policy import BUCKET_ARN, Statement
from proxy.store.grants import EVERYBODY, FULL_CONTROL, READ, USERS
from proxy.store.settings import ContainerSettings

_ANYONE: Final = "anyone, signed in or not,"
_USERS: Final = "every user of this cluster"
_ALL: Final = "read all objects"
_LIST: Final = "list the names"
_NAMED_MAX: Final = 4


@dataclass(frozen=True, slots=True)
class Readers:
    """`public`: people whom nobody has named can read or list something."""

    sentence: str
    public: bool


def readers_of(settings: ContainerSettings, names_by_id: Mapping[str, str]) -> Readers:
    """`names_by_id` has the users that the S3 ACL may name."""
    owners = f"project {settings.account.removeprefix('AUTH_')}"
    found = [*_by_policy(settings), *_by_swift_acl(settings.read_acl), *_by_s3_acl(settings, names_by_id)]
    others: dict[str, list[str]] = {}
    for who, what in dict.fromkeys(found):
        if who != owners and (what == _ALL or (who, _ALL) not in found):
            others.setdefault(what, []).append(who)
    if (_ANYONE, _ALL) in found:
        sentence = "Anyone can read this bucket, without signing in"
    elif others:
        rights: dict[str, list[str]] = {}
        for what, whos in others.items():
            rights.setdefault(_joined(whos), []).append(what)
        clauses = "; ".join(f"{who} can {', and '.join(whats)}" for who, whats in rights.items())
        sentence = f"Administrators and {owners} can read this bucket; {clauses}"
    else:
        sentence = f"Only {owners} and administrators can read this bucket"
    if settings.policy and any(not one.allows and _reads(one) for one in compiled(settings.policy).statements):
        sentence += ", except where the policy denies it"
    return Readers(f"{sentence}.", any(who in (_ANYONE, _USERS) for who, _ in found))


def _by_policy(settings: ContainerSettings) -> Iterator[tuple[str, str]]:
    policy = compiled(settings.policy) if settings.policy else None
    if policy is None or (settings.restrict_public_policy and policy.is_public):
        return
    for statement in policy.statements:
        lists = statement.covers(Action.LIST_BUCKET) or statement.covers(Action.LIST_BUCKET_VERSIONS)
        if not statement.allows or not (lists or _reads(statement)):
            continue
        what = _objects(statement, settings.container.decode()) if _reads(statement) else _LIST
        what += " under the policy's conditions" if statement.conditions else ""
        if statement.principals is None or statement.not_principal:
            yield _ANYONE, what
        else:
            yield from ((_principal(name), what) for name in sorted(statement.principals))


def _reads(statement: Statement) -> bool:
    return statement.covers(Action.GET_OBJECT) or statement.covers(Action.GET_OBJECT_VERSION)


def _objects(statement: Statement, bucket: str) -> str:
    places = [arn.removeprefix(BUCKET_ARN) for arn in statement.resources]
    patterns = [place.partition("/")[2] or "*" for place in places if place != bucket]
    if statement.not_resource:
        return "read the objects that the policy does not exclude"
    if not patterns:
        return _LIST
    return _ALL if "*" in patterns else f"read {_joined(patterns)}"


def _principal(name: str) -> str:
    if not name.startswith("arn:"):
        return f"project {name}"
    project, _, path = name.split(":", 4)[-1].partition(":")
    return f"{path.replace('/', ' ', 1)} of project {project}"


def _by_swift_acl(acl: str) -> Iterator[tuple[str, str]]:
    for stored in filter(None, acl.split(",")):
        element = stored if stored.startswith(".r:") else unquote(stored)
        project, _, user = element.partition(":")
        if project == ".r":
            if not user.startswith("-"):
                yield _ANYONE, _ALL if user == "*" else f"{_ALL} by sending {user} as the referrer"
        elif ":" in user:
            yield f"user {user}" if project == "*" else f"user {user} in project {project}", _ALL
        elif project == "*":
            yield _USERS if user == "*" else f"every user called {user}", _ALL
        elif element != ".rlistings":
            yield f"project {project.removeprefix('AUTH_')}" if user in ("", "*") else f"user {element}", _ALL


def _by_s3_acl(settings: ContainerSettings, names_by_id: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """READ on a bucket lets its grantee list it; objects have ACLs of their own."""
    for grantee, permission in settings.grants:
        if permission in (READ, FULL_CONTROL):
            named = f"user {names_by_id[grantee]}" if grantee in names_by_id else f"project {grantee}"
            yield {EVERYBODY: _ANYONE, USERS: _USERS}.get(grantee, named), _LIST


def _joined(words: Sequence[str]) -> str:
    if _ANYONE in words:
        return _ANYONE
    words = sorted(words, key=lambda word: word != _USERS)
    if len(words) > _NAMED_MAX:
        words = [*words[: _NAMED_MAX - 1], f"{len(words) - _NAMED_MAX + 1} more"]
    return " and ".join(filter(None, (", ".join(words[:-1]), words[-1])))

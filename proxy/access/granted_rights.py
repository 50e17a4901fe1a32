"""The rights that a bucket's settings grant outside its project, in words. Pure.

Three settings open a bucket: its policy, its S3 ACL and its Swift ACLs. `ContainerSettings` has the ACLs as far as the
public access block leaves them in force. Each is expanded to actions with the tables of `authorization`, and each action
has a word.

Rejected: asking `may` with sample requests. No set of samples meets every prefix and condition.

Invariant: the summary never understates what these settings allow. A Deny is mentioned but not subtracted. ACLs of single
objects, the account's ACL and signed URLs are not settings of the bucket, and are left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple
from urllib.parse import unquote

from proxy.access.actions import LISTS, OF_ACCOUNTS, ON_OBJECTS, READS, WRITES, Action
from proxy.access.authorization import BY_BUCKET_ACL, FOR_ANYBODY, ONLY_FOR_OWNERS
from proxy.access.bucket_policy import compiled
from proxy.access.conditions import Patterns
from proxy.access.policy import BUCKET_ARN, Statement
from proxy.store.bucket_settings.grants import EVERYBODY, FULL_CONTROL, USERS
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.names import project_of


class Right(Enum):
    """Actions that users think of as one. The value is the verb; the name is the short label."""

    READ = "read"
    LIST = "list"
    WRITE = "write"
    DELETE = "delete"
    READ_METADATA = "read the metadata of"
    TAG = "tag"
    ABORT_UPLOADS = "inspect or abort uploads of"
    CHANGE_LOCKS = "change the locks of"
    SHARE_OBJECTS = "change the ACLs of"
    READ_SETTINGS = "read settings of"
    CHANGE_SETTINGS = "change settings of"
    SHARE_BUCKET = "change the ACL of"
    DELETE_BUCKET = "remove"

    @property
    def label(self) -> str:
        """The text that lists show."""
        return self.name.lower().replace("_", " ")

    @property
    def changes(self) -> bool:
        """Whether it can change or destroy something."""
        return not self.name.startswith(("READ", "LIST"))


@dataclass(frozen=True, slots=True)
class RightsSummary:
    """`public` has the rights of anonymous clients and of all users of the cluster."""

    text: str
    public: tuple[Right, ...]


class _Granted(NamedTuple):
    who: str
    right: Right
    target: str
    condition: str


_ANYONE: Final = "anyone"
_USERS: Final = "every user of this cluster"
_ALL: Final = "all objects"
_BUCKET: Final = "the bucket"
_NAMED_MAX: Final = 4
_ACTIONS: Final = {
    Right.READ: {Action.GET_OBJECT, Action.GET_OBJECT_VERSION},
    Right.LIST: {*LISTS},
    Right.WRITE: {Action.PUT_OBJECT, Action.REPLICATE_OBJECT},
    Right.DELETE: {Action.DELETE_OBJECT, Action.DELETE_OBJECT_VERSION, Action.REPLICATE_DELETE},
    Right.ABORT_UPLOADS: {Action.ABORT_MULTIPART_UPLOAD, Action.LIST_MULTIPART_UPLOAD_PARTS},
    Right.CHANGE_LOCKS: {Action.PUT_OBJECT_LEGAL_HOLD, Action.PUT_OBJECT_RETENTION, Action.BYPASS_GOVERNANCE_RETENTION},
    Right.SHARE_OBJECTS: {Action.PUT_OBJECT_ACL, Action.PUT_OBJECT_VERSION_ACL},
    Right.SHARE_BUCKET: {Action.PUT_BUCKET_ACL},
    Right.DELETE_BUCKET: {Action.DELETE_BUCKET},
}
_PART_OF: Final = {Right.READ_METADATA: Right.READ, Right.TAG: Right.WRITE, Right.ABORT_UPLOADS: Right.WRITE}
"""A small right is not named beside the large one that users expect it from."""
_UNNAMED: Final = ONLY_FOR_OWNERS | OF_ACCOUNTS | {Action.DELETE_OBJECTS, Action.GET_BUCKET_LOCATION}
"""Actions that no bucket can grant, that are decided key by key, or that tell only the region."""


def summarize_rights(settings: ContainerSettings, names_by_id: Mapping[str, str]) -> RightsSummary:
    """`names_by_id` has the users that the S3 ACL may name."""
    owners = f"project {project_of(settings.account)}"
    found = {*_by_policy(settings), *_by_swift_acls(settings), *_by_s3_acl(settings, names_by_id)}
    granted = [one for one in found if one.who != owners and not _is_implied(one, found)]
    sentences = _sentences(granted) or [f"Only {owners} and administrators have access."]
    if settings.policy and not all(one.allows for one in compiled(settings.policy).statements):
        sentences.append("The policy denies some requests.")
    public = {one.right for one in granted if one.who in (_ANYONE, _USERS)}
    return RightsSummary(" ".join(sentences), tuple(right for right in Right if right in public))


def _is_implied(one: _Granted, found: set[_Granted]) -> bool:
    wider = {
        _Granted(who, right, target, condition)
        for who in (one.who, _ANYONE)
        for right in (one.right, _PART_OF.get(one.right, one.right))
        for target in (one.target, _ALL)
        for condition in (one.condition, "")
    }
    return not found.isdisjoint(wider - {one})


def _sentences(granted: Iterable[_Granted]) -> list[str]:
    """One for each set of rights, the public ones first."""
    verbs: dict[str, dict[str, list[str]]] = {}
    order = list(Right)
    for one in sorted(granted, key=lambda one: (order.index(one.right), one.target, one.condition)):
        verbs.setdefault(one.who, {}).setdefault(one.target + one.condition, []).append(one.right.value)
    grantees: dict[str, list[str]] = {}
    for who in sorted(verbs, key=lambda who: (who != _ANYONE, who != _USERS, who)):
        rights = ", and ".join(f"{_joined(words)} {target}" for target, words in verbs[who].items())
        label = f"{rights}, without signing in" if who == _ANYONE else rights
        grantees.setdefault(label, []).append(who)
    sentences = [f"{_joined(_first(whos))} can {rights}." for rights, whos in grantees.items()]
    return [sentence[0].upper() + sentence[1:] for sentence in sentences]


def _right_of(action: Action) -> Right:
    for right, actions in _ACTIONS.items():
        if action in actions:
            return right
    if action.value.startswith("Get"):
        return Right.READ_METADATA if action in ON_OBJECTS else Right.READ_SETTINGS
    return Right.TAG if action in ON_OBJECTS else Right.CHANGE_SETTINGS


def _grants(who: str, actions: Iterable[Action], objects: str = _ALL, condition: str = "") -> Iterator[_Granted]:
    for action in set(actions) - _UNNAMED:
        target = objects if action in ON_OBJECTS else _ALL if action in LISTS else _BUCKET
        yield _Granted(who, _right_of(action), target, condition)


def _by_policy(settings: ContainerSettings) -> Iterator[_Granted]:
    policy = compiled(settings.policy) if settings.policy else None
    if policy is None or (settings.restrict_public_policy and policy.is_public):
        return
    bucket = settings.container.decode()
    for statement in (one for one in policy.statements if one.allows):
        objects, on_bucket = _objects(statement, bucket), _is_on_bucket(statement, bucket)
        actions = {one for one in Action if (objects if one in ON_OBJECTS else on_bucket) and statement.covers(one)}
        condition = " if the policy's conditions hold" if statement.conditions else ""
        if statement.principals is None or statement.not_principal:
            yield from _grants(_ANYONE, actions & FOR_ANYBODY, objects, condition)
            yield from _grants(_USERS, actions - FOR_ANYBODY, objects, condition)
        else:
            for name in statement.principals:
                yield from _grants(_principal(name), actions, objects, condition)


def _is_on_bucket(statement: Statement, bucket: str) -> bool:
    if any("${" in arn.partition("/")[0] for arn in statement.resources):
        return True
    return Patterns(statement.resources).match(BUCKET_ARN + bucket) is not statement.not_resource


def _objects(statement: Statement, bucket: str) -> str:
    """The objects that a statement is about; empty if it is only about the bucket."""
    if statement.not_resource:
        return "the objects that the policy does not exclude"
    places = [arn.removeprefix(BUCKET_ARN) for arn in statement.resources]
    patterns = [place.partition("/")[2] or "*" for place in places if place != bucket]
    return _ALL if "*" in patterns else _joined(_first(patterns))


def _principal(name: str) -> str:
    if not name.startswith("arn:"):
        return f"project {name}"
    project, _, path = name.split(":", 4)[-1].partition(":")
    return f"{path.replace('/', ' ', 1)} of project {project}"


def _by_swift_acls(settings: ContainerSettings) -> Iterator[_Granted]:
    readers = settings.read_acl.split(",")
    by_referrer = READS | LISTS if ".rlistings" in map(unquote, readers) else READS
    for host in (element[3:] for element in readers if element.startswith(".r:")):
        if not host.startswith("-"):
            yield from _grants(_ANYONE, by_referrer, _ALL, "" if host == "*" else f" by sending {host} as the referrer")
    for acl, actions in ((settings.read_acl, READS | LISTS), (settings.write_acl, WRITES)):
        for element in map(unquote, acl.split(",")):
            if element not in ("", ".rlistings") and not element.startswith(".r:"):
                yield from _grants(_swift_grantee(element), actions)


def _swift_grantee(element: str) -> str:
    project, _, user = element.partition(":")
    if ":" in user:
        return f"user {user}" if project == "*" else f"user {user} in project {project}"
    if project == "*":
        return _USERS if user == "*" else f"every user called {user}"
    return f"project {project.removeprefix('AUTH_')}" if user in ("", "*") else f"user {element}"


def _by_s3_acl(settings: ContainerSettings, names_by_id: Mapping[str, str]) -> Iterator[_Granted]:
    for grantee, permission in settings.grants:
        named = f"user {names_by_id[grantee]}" if grantee in names_by_id else f"project {grantee}"
        actions = [action for action, needed in BY_BUCKET_ACL.items() if permission in (needed, FULL_CONTROL)]
        yield from _grants({EVERYBODY: _ANYONE, USERS: _USERS}.get(grantee, named), actions)


def _first(words: Sequence[str]) -> Sequence[str]:
    return words if len(words) <= _NAMED_MAX else [*words[: _NAMED_MAX - 1], f"{len(words) - _NAMED_MAX + 1} more"]


def _joined(words: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(words[:-1]), *words[-1:])))

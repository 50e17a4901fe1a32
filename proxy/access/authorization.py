"""May somebody do something? One evaluation for both dialects, asked before an operation starts.

Problem: a container is open to its project, to administrators, to whom its ACL, its account's ACL or its policy names and to
bearers of signed URLs, whichever dialect they speak. Rules that each dialect applies in its own way drift apart, and a
new one would have to be added to each operation.

Idea: `may` is a pure function of who asks, what for, and of what. Both dialects translate their requests into an `Action`,
in AWS's word for it where there is one, so that a policy can name it. `authorize` is the thin shell around it: it brings
the container's settings and raises `Refused`, which each dialect turns into its own error.

Nobody is refused on the word of a cache: a refusal is decided on settings that were read for it. So a right that is given
holds at once, and one that is taken away ends everywhere within seconds. An account's ACL is not cached: it is read from a
majority for each request that nothing else allows.

Rejected: deciding after the operation has failed, as S3 did with buckets of others. An operation then begins in the wrong
account, with a body that can be read only once.

Invariants:
- `may` is pure, and lets in nobody whom no rule names.
- The role reader and an access key's restrictions come first: no ACL, ownership or policy gives back what they take away.
- What any policy denies, no other rule allows. Administrators can always read, replace and delete a bucket's policy.
- IAM users and roles get nothing for belonging to a project (see `identity_policy`). Nor do guests, whom S3's grants and
  policies for a whole project leave out.
- In a managed database's bucket only its key and administrators change anything, and only members also read the objects.
- A stranger is refused alike whether or not there is such a container.
- Without a majority for a container's or an account's settings, the owner and administrators can still read and list.
  Every other request is told to try again. No right comes from a degraded read of an object's ACL or tags.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple, Protocol
from urllib.parse import parse_qsl

from proxy.access.account_acl import ACTIONS_OF, level_of
from proxy.access.actions import LISTS, LOCKS, OF_ACCOUNTS, ON_OBJECTS, POLICY_UPKEEP, READS, REPLICATES, WRITES, Action
from proxy.access.bucket_policy import compiled
from proxy.access.conditions import NO_FACTS, Context, RequestFacts, with_bucket_tags
from proxy.access.container_acl import is_own, may_read, may_write, owns, without_project
from proxy.access.identity_policy import combined, direct_names, needs_tags, verdict_of
from proxy.access.policy import BUCKET_ARN
from proxy.access.shortcut import shortcut
from proxy.http.message import Request
from proxy.identity.access_keys import KeyLimits
from proxy.identity.directory_store import read_directory
from proxy.identity.principals import with_current_policies
from proxy.identity.users import RepositoryGrant, User
from proxy.store.bucket_settings.grants import (
    EVERYBODY,
    READ,
    READ_ACP,
    USERS,
    WRITE,
    WRITE_ACP,
    Grants,
    grants_of,
    grants_to,
    without_groups,
)
from proxy.store.bucket_settings.settings import OWNER_ENFORCED, ContainerSettings
from proxy.store.model import NoSuchContainer, NoSuchObject, ObjectInfo, Unavailable
from proxy.store.store import ObjectStore

__all__ = [
    "BY_BUCKET_ACL",
    "FOR_ANYBODY",
    "LISTS",
    "ONLY_FOR_OWNERS",
    "READS",
    "WRITES",
    "Action",
    "Decision",
    "Refused",
    "RequestFacts",
    "Resource",
    "SignedUrl",
    "Who",
    "authorize",
    "may",
    "may_see",
    "owned",
]

_TAGGING: Final = "sys:tagging"
# A member of an Enum costs half a microsecond each time it is looked up by its name.
_ADMINISTER_ACCOUNT: Final = Action.ADMINISTER_ACCOUNT
_CREATE_BUCKET: Final = Action.CREATE_BUCKET
_DELETE_OBJECTS: Final = Action.DELETE_OBJECTS
_OF_DELETE_OBJECTS: Final = (Action.DELETE_OBJECT, Action.DELETE_OBJECT_VERSION)
_LIST_BUCKET: Final = Action.LIST_BUCKET
_TAGS_BUCKET: Final = frozenset((Action.CREATE_BUCKET, Action.TAG_RESOURCE))
ONLY_FOR_OWNERS: Final = POLICY_UPKEEP | {Action.MANAGE_BUCKET}
"""What would give the giver's own rights away: a policy can deny it, and allow it to nobody."""
_NOT_BY_IAM: Final = frozenset((Action.MANAGE_ACCOUNT, Action.ADMINISTER_ACCOUNT))
"""What no IAM policy gives. An account's metadata has the keys of signed URLs, which open all its objects."""
FOR_ANYBODY: Final = READS | LISTS | WRITES
"""What a policy can allow to people whom nobody knows: objects and listings, not the bucket itself."""

_BY_VERSION_ID: Final = frozenset((Action.GET_OBJECT_VERSION, Action.DELETE_OBJECT_VERSION))
_DEGRADED_READS: Final = READS | LISTS
"""What an owner can do while no majority confirms the settings."""

_CHANGES_NOTHING: Final = frozenset(action for action in Action if action.value.startswith(("Get", "List")))
"""What a reader or a read-only access key can do."""
BY_BUCKET_ACL: Final = {
    Action.LIST_BUCKET: READ,
    Action.LIST_BUCKET_MULTIPART_UPLOADS: READ,
    Action.LIST_BUCKET_VERSIONS: READ,
    Action.PUT_OBJECT: WRITE,
    Action.DELETE_OBJECT: WRITE,
    Action.DELETE_OBJECTS: WRITE,
    Action.ABORT_MULTIPART_UPLOAD: WRITE,
    Action.LIST_MULTIPART_UPLOAD_PARTS: WRITE,
    Action.GET_BUCKET_ACL: READ_ACP,
    Action.PUT_BUCKET_ACL: WRITE_ACP,
}
_BY_OBJECT_ACL: Final = {
    Action.GET_OBJECT: READ,
    Action.GET_OBJECT_VERSION: READ,
    Action.GET_OBJECT_ACL: READ_ACP,
    Action.GET_OBJECT_VERSION_ACL: READ_ACP,
    Action.PUT_OBJECT_ACL: WRITE_ACP,
    Action.PUT_OBJECT_VERSION_ACL: WRITE_ACP,
}
"""What S3's ACLs give: those of buckets the first, those of objects the second."""

_IN_BUCKETS: Final = (
    READS
    | LISTS
    | WRITES
    | LOCKS
    | REPLICATES
    | {Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION, Action.GET_BUCKET_VERSIONING}
)
"""What an access key for some buckets or prefixes can do in them. It changes no settings: they would outlast the key."""
_DATABASE_READS: Final = frozenset((Action.GET_OBJECT, Action.LIST_BUCKET))
_DATABASE_WRITES: Final = frozenset((Action.PUT_OBJECT, Action.DELETE_OBJECT, Action.ABORT_MULTIPART_UPLOAD))
"""Each only adds a version, or ends an upload."""


class SignedUrl(NamedTuple):
    """What the bearer of a signed URL has been given: one object, and to read what that is made of."""

    account: str
    container: bytes
    name: bytes
    container_only: bool
    """A container's key signed it: it opens nothing outside of that container."""


class Who(NamedTuple):
    """The sender of a request."""

    user: User | None
    """None: nobody in particular."""
    referrer: bytes | None = None
    """The page that the request says it comes from."""
    signed: SignedUrl | None = None
    facts: RequestFacts = NO_FACTS
    """What a policy's conditions look at."""
    swift: bool = False
    """The request is Swift's, where a container's ACLs open only its current objects."""
    part_of: Action | None = None
    """The request's own action, while a side permission is asked for. ACLs and access keys that allow the one allow both."""

    def with_headers(self, headers: Mapping[bytes, bytes]) -> Who:
        """The same caller, as if the request also had these headers."""
        return self._replace(facts=self.facts._replace(headers={**self.facts.headers, **headers}))

    def __str__(self) -> str:
        if self.signed is not None:
            return "the bearer of a signed URL"
        return "anybody" if self.user is None else self.user.full_name


class Asking(Protocol):
    """A request that collects its facts only when they are needed."""

    request: Request

    @property
    def facts(self) -> RequestFacts:
        """What a policy's conditions look at."""


class Resource(NamedTuple):
    """What a request is about."""

    settings: ContainerSettings
    """The container's; the defaults, with its name, where there is none."""
    key: bytes = b""
    """b"": the container itself."""
    prefix: bytes | None = b""
    """Without a key: what all names begin with that are shown or touched. None: there are none, or each is asked about."""
    tags: Mapping[str, str] | None = None
    """The object's; None where no policy asks for them."""
    grants: Grants = ()
    """The object's S3 ACL, where nothing else lets somebody in."""
    account_acl: str = ""
    """The account's, on the same condition."""


class Decision(NamedTuple):
    """Whether it is allowed, and by which rule."""

    allowed: bool
    reason: str
    is_told: bool = False
    """The caller may read the reason."""


_OWNER: Final = Decision(True, "the account's owner")
_ADMINISTRATOR: Final = Decision(True, "an administrator")
_SIGNED_URL: Final = Decision(True, "a signed URL")
_READ_ACL: Final = Decision(True, "the read ACL")
_WRITE_ACL: Final = Decision(True, "the write ACL")
_ACCOUNT_ACL: Final = Decision(True, "the account's ACL")
_POLICY: Final = Decision(True, "the bucket policy")
_IAM_POLICY: Final = Decision(True, "an IAM policy")
_GRANT: Final = Decision(True, "a grant of the S3 ACL")
_EACH_KEY: Final = Decision(True, "each key is authorized separately")


def may(who: Who, action: Action, resource: Resource, now_s: float = 0.0) -> Decision:
    """Whether somebody may do something. `now_s` (since 1970) is for policies that depend on the time."""
    user, signed = who.user, who.signed
    settings = resource.settings
    if settings.repository and (refusal := _kept_from(who, action, settings)):
        return refusal
    if user is not None and user.limits is not None:
        if user.repository is not None:
            allowed = user.account == settings.account and _is_for_database(user.repository, action, resource)
            return Decision(True, "a database's key") if allowed else _refusal(who, action, settings, "not its backups")
        if user.parent and not (decision := may(who._replace(user=user.parent), action, resource, now_s)).allowed:
            return decision
        if user.reader and action not in _CHANGES_NOTHING:
            return Decision(False, f"{who} may not {action.value} with the role reader")
        withheld = _withheld(user.limits, who.part_of or action, resource)
        if withheld:
            return Decision(False, f"{who} may not {action.value} with this access key: {withheld}")
    is_iam = user is not None and user.iam is not None
    policy = compiled(settings.policy) if settings.policy and action not in OF_ACCOUNTS else None
    by_policy = False
    if policy is not None or is_iam:
        if action is _DELETE_OBJECTS:
            if is_own(user, settings.account) or any(_may_some(who, one, resource) for one in _OF_DELETE_OBJECTS):
                return _EACH_KEY
            return _refusal(who, action, settings, "nothing allows them to delete any object")
        context = Context(action, user, who.facts, now_s, resource.tags, settings.account)
        if action in _TAGS_BUCKET:
            context = with_bucket_tags(context)
        arn = _arn_of(settings, action, resource.key)
        if policy is not None:
            denial, by_policy = policy.decide(context, arn, user.names if user else ())
            if denial and not _repairs(user, action):
                return _refusal(who, action, settings, f"denied by {denial}")
            if by_policy and user is not None and user.guest:
                by_policy = policy.decide(context, arn, user.names[1:])[1]
        if user is not None and is_iam:
            verdict = verdict_of(user, context, arn)
            if verdict.denial:
                return _refusal(who, action, settings, f"denied by {verdict.denial} of an IAM policy")
            if user.account == settings.account:
                if verdict.allowed and action not in _NOT_BY_IAM:
                    return _IAM_POLICY
                if policy is not None and policy.decide(context, arn, direct_names(user, verdict))[1]:
                    return _POLICY
                return _by_acls(who, action, _without_project(resource, user))
            if not verdict.allowed:
                return _refusal(who, action, settings, "no IAM policy allows it")
    if user is not None and owns(user, settings.account):
        if user.admin or user.reseller:
            return _ADMINISTRATOR
        if action is not _ADMINISTER_ACCOUNT:
            return _OWNER
        return Decision(False, f"{who} is not an administrator")
    if signed is not None and _opens(signed, action, resource):
        return _SIGNED_URL
    if by_policy and _counts(settings, who.part_of or action, user):
        return _POLICY
    return _by_acls(who, action, resource)


def _kept_from(who: Who, action: Action, settings: ContainerSettings) -> Decision | None:
    """The refusal in a managed database's bucket, whatever else allows the request."""
    user = who.user
    if user is not None and (user.repository is not None or (user.admin and user.iam is None)):
        return None
    if action not in _CHANGES_NOTHING:
        why = "only the database changes it; it goes when the database is deleted and its retention has ended"
    elif action in READS and (user is None or user.reader or not owns(user, settings.account)):
        why = "only members of the project read its objects"
    else:
        return None
    bucket = settings.container.decode("utf-8", "replace")
    return Decision(False, f"The bucket {bucket} has a database's backups: {why}.", is_own(user, settings.account))


def _is_for_database(grant: RepositoryGrant, action: Action, resource: Resource) -> bool:
    bucket, name = resource.settings.container, resource.key or resource.prefix or b""
    if resource.settings.repository and bucket == grant.bucket.encode():
        if action is _DELETE_OBJECTS:  # each key is authorized separately
            return True
        if name.startswith(grant.prefix.encode()):
            return action in _DATABASE_READS or action in _DATABASE_WRITES
    is_source = bool(bucket) and bucket == grant.source_bucket.encode()
    return is_source and action in _DATABASE_READS and name.startswith(grant.source_prefix.encode())


def _may_some(who: Who, action: Action, resource: Resource) -> bool:
    """Whether `may` could say yes for some key and some values of condition keys. Denials are not looked at."""
    user, settings = who.user, resource.settings
    if user is not None and user.reader and action not in _CHANGES_NOTHING:
        return False
    if owns(user, settings.account) or _by_acls(who, action, resource).allowed:
        return True
    if user is not None and user.iam is not None and user.account == settings.account:
        if combined(user.iam.policies).allows_some(action):
            return True
        names = user.names[1:]  # a grant to the whole project needs an IAM policy too
    else:
        names = user.names if user is not None else ()
    return bool(settings.policy) and compiled(settings.policy).allows_some(action, names)


def _by_acls(who: Who, action: Action, resource: Resource) -> Decision:
    """What S3's and Swift's ACLs say about somebody whom nothing else lets in."""
    user, referrer, settings = who.user, who.referrer, resource.settings
    if who.part_of is not None and (whole := _by_acls(who._replace(part_of=None), who.part_of, resource)).allowed:
        return whole
    if _is_granted(resource, action, user):
        return _GRANT
    level = level_of(resource.account_acl, user, settings.account)
    if level is not None and action in ACTIONS_OF[level]:
        return _ACCOUNT_ACL
    if who.swift and action in _BY_VERSION_ID:
        missing = "a container's ACLs don't grant access to older versions"
    elif action in WRITES:
        if may_write(settings.write_acl, user, settings.account):
            return _WRITE_ACL
        missing = "the write ACL does not name them"
    elif action in READS or action in LISTS:
        if may_read(settings.read_acl, user, referrer, listing=action in LISTS, account=settings.account):
            return _READ_ACL
        missing = "the read ACL does not grant them access"
    else:
        missing = "no ACL gives that right"
    first = "no policy allows it" if user is not None and user.iam is not None else "not its owner"
    return _refusal(who, action, settings, f"{first}, and {missing}")


def _refusal(who: Who, action: Action, settings: ContainerSettings, why: str) -> Decision:
    return Decision(False, f"{who} may not {action.value} in {_place(settings)}: {why}")


def _without_project(resource: Resource, user: User) -> Resource:
    """The resource without its ACLs' grants to the user's whole project: IAM policies must pass those on."""
    settings = resource.settings
    settings = replace(
        settings,
        read_acl=without_project(settings.read_acl, user),
        write_acl=without_project(settings.write_acl, user),
        grants=tuple(grant for grant in settings.grants if grant.grantee != user.project),
    )
    return resource._replace(
        settings=settings, grants=tuple(one for one in resource.grants if one.grantee != user.project)
    )


def _is_granted(resource: Resource, action: Action, user: User | None) -> bool:
    """Whether an S3 ACL gives this: the object's, or that of its bucket."""
    grants, permission = resource.settings.grants, BY_BUCKET_ACL.get(action, "")
    if not permission:
        grants, permission = resource.grants, _BY_OBJECT_ACL.get(action, "")
    if not (grants and permission):
        return False
    names = (EVERYBODY,) if user is None else (EVERYBODY, USERS, user.id, user.id if user.guest else user.project)
    return grants_to(grants, names, permission)


def _repairs(user: User | None, action: Action) -> bool:
    """Whether an administrator sees to the policy, which could otherwise deny that for ever."""
    return action in POLICY_UPKEEP and user is not None and user.admin


def _counts(settings: ContainerSettings, action: Action, user: User | None) -> bool:
    """Whether the policy can allow this to people from outside of the project."""
    if action in ONLY_FOR_OWNERS or (user is None and action not in FOR_ANYBODY):
        return False
    return not (settings.restrict_public_policy and compiled(settings.policy).is_public)


def _arn_of(settings: ContainerSettings, action: Action, key: bytes) -> str:
    """What policies call a resource."""
    name = settings.container + b"/" + key if action in ON_OBJECTS else settings.container
    return BUCKET_ARN + name.decode("utf-8", "surrogateescape")


def _place(settings: ContainerSettings) -> str:
    return f"{settings.account}/{settings.container.decode('utf-8', 'replace')}"


def _withheld(limits: KeyLimits, action: Action, resource: Resource) -> str:
    """Why an access key can't be used for this, whatever its user may do; "" where it can."""
    if limits.read_only and action not in _CHANGES_NOTHING:
        return "it only reads"
    if action is Action.LIST_ALL_MY_BUCKETS or not (limits.buckets or limits.prefixes):
        return ""  # the list of buckets has only those of the key
    if action is Action.CREATE_BUCKET and resource.settings.container in limits.buckets:
        return ""  # rclone and restic ask for their bucket before they write
    if action not in _IN_BUCKETS:
        return "it is for objects only"
    if limits.buckets and resource.settings.container not in limits.buckets:
        return "it is for other buckets"
    names = resource.key or resource.prefix
    if limits.prefixes and names is not None and not names.startswith(limits.prefixes):
        return "it is for names with another prefix"
    return ""


def _opens(signed: SignedUrl, action: Action, resource: Resource) -> bool:
    settings, key = resource.settings, resource.key
    if signed.account != settings.account:
        return False
    if (signed.container, signed.name) == (settings.container, key):
        return True
    return action in READS and (signed.container == settings.container or not signed.container_only)


class Refused(Exception):
    """Somebody may not do what they asked for. The message is for the operator's log, not for them."""

    def __init__(self, who: Who, decision: Decision, *, missing: bool = False, final: bool = False) -> None:
        super().__init__(decision.reason)
        self.told = decision.reason if decision.is_told else ""
        """What the caller is told, if anything."""
        self.anonymous = who.user is None
        """Nobody said who asks: they may do so, and try again."""
        self.missing = missing
        """The account has no such container."""
        self.final = final
        """No other key of the container and nothing in the request's body could change this, so the body stays unread."""


def owned(
    store: ObjectStore,
    user: User,
    account: str,
    container: bytes,
    action: Action | None = None,
    key: bytes = b"",
    call: Asking | None = None,
) -> ContainerSettings | None:
    """The settings of a container whose owner asks, if they are in the cache; None: ask `authorize`.

    Nearly every request is such a one, and costs no more than this look-up. Policies are asked here if `call` is given:
    the bucket's must not deny, and those of an IAM user or role of the project must allow. All else is left to `authorize`.
    """
    settings = store.live_settings(account, container) if user.account == account and user.limits is None else None
    if settings is None or settings.repository:
        return None
    if user.iam is None and not settings.policy:
        return settings
    if action is None or call is None:
        return None
    prepared = shortcut(user, action, settings.policy)
    tests = prepared.fixed
    if tests is None:
        connection = (call.request.client, call.request.scheme)
        tests = prepared.by_connection.get(connection)
        if tests is None:
            tests = prepared.tests(connection, Context(action, user, call.facts, store.now_us() / 1e6, None, account))
    arn = _arn_of(settings, action, key)
    for test, wanted in tests:
        if test(arn) is not wanted:
            return None
    return settings


async def authorize(
    store: ObjectStore,
    who: Who,
    action: Action,
    account: str,
    container: bytes = b"",
    key: bytes = b"",
    prefix: bytes | None = b"",
    version: str | None = None,
) -> ContainerSettings:
    """The settings of a container, for somebody who may do this there; without a container the right in the account.

    `key` and `prefix` are those of the `Resource`.

    Raises Refused; NoSuchContainer, to whom may know; AccountDeleted; Unavailable.
    """
    now_s = store.now_us() / 1_000_000
    if version is not None:  # a copy's source and an entry of DeleteObjects have it outside of the query
        who = who._replace(facts=who.facts._replace(parameters={"versionId": version}))
    known = store.live_settings(account, container) if container else None
    is_outsider = who.user is not None and not owns(who.user, account)
    account_acl: str | None = None
    if known is not None:
        resource = await _resource(store, who, known, action, key, prefix, version)
        if may(who, action, resource, now_s).allowed:
            return known
        if is_outsider and store.had_account_acl(account):
            account_acl = await store.account_acl(account)
            if may(who, action, resource._replace(account_acl=account_acl), now_s).allowed:
                return known
    if who.user is not None and who.user.iam is not None:
        with suppress(Unavailable):  # the cached policies hold meanwhile, as the cached key does
            who = who._replace(user=with_current_policies(await read_directory(store, who.user.project), who.user))
    missing: NoSuchContainer | None = None
    settings = ContainerSettings(account, container)
    if container:
        reads_on = _reads_on(who, action, account)
        await store.ensure_account(account, stale=reads_on)
        if action is not _CREATE_BUCKET:
            try:
                settings = await store.settings(account, container, stale=reads_on)
            except NoSuchContainer as error:
                missing = error
    resource = await _resource(store, who, settings, action, key, prefix, version)
    decision = may(who, action, resource, now_s)
    if not decision.allowed and is_outsider:
        resource = resource._replace(
            account_acl=await store.account_acl(account) if account_acl is None else account_acl
        )
        decision = may(who, action, resource, now_s)
    # The ACL of a new object is not decided by the object that it replaces, nor by the lack of one.
    by_object = (who.part_of or action) in _BY_OBJECT_ACL or _BY_OBJECT_ACL.get(action) == READ
    if not decision.allowed and missing is None and key and by_object:
        grants = await _grants_of_object(store, settings, key, version)
        listing = who._replace(facts=who.facts._replace(parameters={"prefix": key.decode("utf-8", "replace")}))
        if (
            grants is None
            and who.part_of is None
            and may(listing, _LIST_BUCKET, Resource(settings, prefix=key), now_s).allowed
        ):
            return settings  # who may list the bucket may know that there is no such object
        if grants:
            resource = resource._replace(grants=grants)
            decision = may(who, action, resource, now_s)
    if not decision.allowed:
        raise Refused(who, decision, missing=missing is not None, final=not _may_some(who, action, resource))
    if missing is not None:
        raise missing
    return settings


async def may_see(
    store: ObjectStore, who: Who, action: Action, settings: ContainerSettings, key: bytes, info: ObjectInfo
) -> bool:
    """Whether a caller who reads an object may also see its tags or locks. Raises Unavailable.

    Cached settings decide: a no only hides a header, and is the usual answer for a public object.
    """
    resource, now_s = Resource(settings, key, tags=_tags_of(info)), store.now_us() / 1_000_000
    if may(who, action, resource, now_s).allowed:
        return True
    if who.user is None or owns(who.user, settings.account) or not store.had_account_acl(settings.account):
        return False
    return may(who, action, resource._replace(account_acl=await store.account_acl(settings.account)), now_s).allowed


def _tags_of(info: ObjectInfo) -> dict[str, str]:
    return dict(parse_qsl(info.metadata.get(_TAGGING, ""), keep_blank_values=True))


def _reads_on(who: Who, action: Action, account: str) -> bool:
    """Whether this is a read by somebody whose right does not come from the settings: the owner, or an administrator."""
    user = who.user
    return action in _DEGRADED_READS and user is not None and user.iam is None and owns(user, account)


def _check_certain(info: ObjectInfo) -> None:
    """Raise Unavailable if a minority described an object whose ACL or tags decide a right."""
    if info.consistency.degraded:
        raise Unavailable("too few devices that should have this object answer; retry")


async def _grants_of_object(
    store: ObjectStore, settings: ContainerSettings, key: bytes, version: str | None
) -> Grants | None:
    """The ACL of an object, as far as it is in force; None where there is no object."""
    try:
        info = await store.head_object(settings.account, settings.container, key, raw_manifest=True, version=version)
    except (NoSuchObject, NoSuchContainer):
        return None
    if settings.ownership == OWNER_ENFORCED:
        return ()
    grants = grants_of(info.metadata)
    if grants:
        _check_certain(info)
    return without_groups(grants) if settings.ignores_public_acls else grants


async def _resource(
    store: ObjectStore,
    who: Who,
    settings: ContainerSettings,
    action: Action,
    key: bytes,
    prefix: bytes | None,
    version: str | None,
) -> Resource:
    """What a request is about, with the tags of the object where a policy depends on them."""
    iam = who.user.iam if who.user else None
    is_tagged = (settings.policy and compiled(settings.policy).is_tagged) or (iam is not None and needs_tags(iam))
    if not (is_tagged and key and action in ON_OBJECTS):
        return Resource(settings, key, prefix)
    try:
        info = await store.head_object(settings.account, settings.container, key, version=version)
    except (NoSuchObject, NoSuchContainer):
        return Resource(settings, key, prefix)
    if not _reads_on(who, action, settings.account):
        _check_certain(info)
    return Resource(settings, key, prefix, _tags_of(info))

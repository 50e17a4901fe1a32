"""Users as values: what is known of one, how it is written down, and what can be wrong with it.

Problem: a user's record is read by every proxy on behalf of every request, holds secrets, and may have been written by
another version or damaged.

Idea: `User` is what the dialects see and has nothing secret in it that they could print; `UserRecord` is the user with the
encrypted secret keys and the password's hash. A record is JSON with a version, so that an operator can read one.

Invariants:
- `decode_record` gives a whole, checked record or raises `CorruptRecord`; nothing half-believed leaves this file.
- Version 0.1 gives every user all rights in their home project. The keys, password and stamp of a user who has less are
  stored under `hidden`, where it does not look.
- Names hold no character that a URL, an HTTP header or an ACL gives a meaning to.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from proxy.identity.access_keys import AccessKey, KeyLimits, decode_limited, decode_plain, encode_key
from proxy.identity.profiles import Profile, ProjectRole, decode_profile, encode_profile
from proxy.identity.sessions import Session
from ringstead_common.control_characters import C0, has_control

NAME_BYTES_MAX = 120
"""Of a project, a user's name and an access key, so that an account's name and a token stay short."""
STAMP_BYTES = 8
PASSWORD_SCHEME = "scrypt-14-8-1"

_NAME = re.compile(r"[^\x00-\x20\x7f:/,\\\"'<>%&?#]+")
_ACCESS_KEY = re.compile(r"[A-Za-z0-9._~+=-]{3,120}")
_IMPORTED_KEY = re.compile(r"(?!/)[!-+\--~]{3,120}")
"""MinIO's keys are users' names. This is all that a signature's Credential can carry."""
_SECRET_KEY_LENGTH_MIN = 8
_TEXT_BYTES_MAX = 1024
_LABEL_CHARS_MAX = 255
_RECORD_VERSION = 1


class IdentityError(Exception):
    """Something about users that can't be. The message is fit for an operator."""


class UnknownUser(IdentityError):
    """The user does not exist."""


class UnknownAccessKey(UnknownUser):
    """No user has this access key."""


class BadCredentials(IdentityError):
    """Wrong user, password or token, or one that has expired. It does not say which."""


class ExpiredSession(BadCredentials):
    """Temporary credentials whose time is over: the client gets new ones."""


class NoAccess(BadCredentials):
    """The credentials are right, but not for this project, or no longer. The message can be shown to their owner."""


class NotForProject(BadCredentials):
    """The token is valid, but has no role in any project."""


class NotFound(IdentityError):
    """No such project, domain, group, assignment or application credential."""


class Conflict(IdentityError):
    """A name is taken, something is still in use, or a limit is reached."""


class Forbidden(IdentityError):
    """Nobody may do this, such as changing what is built in."""


class UserExists(Conflict):
    """The name is taken."""


class AccessKeyTaken(Conflict):
    """Another user has this access key."""


class InvalidUser(IdentityError):
    """A name, key or password that can't be: too long, empty, or with characters that no client could send."""


class IdentityBusy(IdentityError):
    """Too many passwords wait to be checked: try again in a second."""


class TooManyFailures(IdentityBusy):
    """A client has sent too many wrong passwords."""

    def __init__(self, retry_after_s: int) -> None:
        super().__init__(f"too many failed logins; try again in {retry_after_s} s")
        self.retry_after_s = retry_after_s


class CorruptRecord(IdentityError):
    """A user's record is not what was written: another cluster's key, or damage that every replica shares."""


@dataclass(frozen=True, slots=True)
class IamPrincipal:
    """The IAM user or the role that a caller is, with its policies."""

    arn: str
    id: str
    is_role: bool = False
    policies: tuple[str, ...] = ()
    """Documents: inline, attached, and those of groups."""
    ceilings: tuple[tuple[str, ...], ...] = ()
    """The permissions boundary and the session's policies. Each must allow a request, too."""
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)
    """By name in lower case."""
    restrictions: tuple[tuple[str, ...], ...] = ()
    """Those of the ceilings that no bucket policy or ACL lifts: of an access key, and of a session without a role."""
    federated_name: str = ""
    """In a session of GetFederationToken."""


class RepositoryGrant(NamedTuple):
    """All that a managed database's key may do: write below one prefix of a bucket, and read below one of another."""

    bucket: str
    prefix: str
    source_bucket: str = ""
    source_prefix: str = ""


@dataclass(frozen=True, slots=True)
class User:
    """A user acting in one project. What is secret of them is elsewhere."""

    project: str
    name: str
    display_name: str = ""
    email: str = ""
    admin: bool = False
    """May act on any account."""
    access_keys: tuple[str, ...] = ()
    created_us: int = 0
    """Microseconds since 1970."""
    stamp: bytes = field(default=b"", repr=False)
    """Changes when tokens must end."""
    limits: KeyLimits | None = None
    """What the access key of this request may do at most; None: all that the user may. Stored with the key, not here."""
    key_expires_us: int = 0
    """When the access key of this request ends, or the one that its session was obtained with; 0: never."""
    iam: IamPrincipal | None = None
    """None: an owner of the project, made by an operator, who needs no policy."""
    session: Session | None = field(default=None, repr=False)
    """Where the request has temporary credentials."""
    home: str = ""
    """The first part of their ID: the project that they were created in, or `domain_home`. By default `project`."""
    reader: bool = False
    """Has only the role reader. `limits` then say read-only, so whatever honours a key's limits honours the role."""
    guest: bool = False
    """Has only the role guest. `limits` are then never None, so whatever is closed to a restricted key is closed to them."""
    service: bool = False
    """Has the role service."""
    reseller: bool = False
    """Has the role ResellerAdmin."""
    vouched: bool = False
    """The request came with a service's token too, which opens the project's service account."""
    custom_roles: Mapping[str, str] | None = field(default=None, hash=False)
    """The names of their custom roles in `project`, by ID."""
    parent: User | None = field(default=None, repr=False)
    """Who obtained this session, where policies can tell the two apart. They must be allowed each request, too. `limits`
    are then never None."""
    repository: RepositoryGrant | None = None
    """Set for the key of a managed database, which is a guest of its project."""
    by_restricted_credential: bool = False
    """They have logged in with an application credential that may not obtain further credentials."""
    names: tuple[str, ...] = field(init=False, repr=False, compare=False)
    """What a policy's Principal can call them: the project, the role's ARN if there is one, their own ARN."""
    account: str = field(init=False, repr=False, compare=False)
    """The account that is theirs: AUTH_PROJECT."""
    id: str = field(init=False, repr=False, compare=False)
    """S3's canonical id. An owner's is 64 hexadecimal digits, the same for the same PROJECT:NAME for ever. IAM users and
    roles own nothing, as at AWS: theirs is the project's name."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "home", self.home or self.project)
        if self.reader:
            object.__setattr__(self, "limits", replace(self.limits or KeyLimits(), read_only=True))
        elif self.guest or self.parent is not None:
            object.__setattr__(self, "limits", self.limits or KeyLimits())
        object.__setattr__(self, "account", f"AUTH_{self.project}")
        digest = hashlib.sha256(b"ringstead user\x00" + self.full_name.encode()).hexdigest()
        object.__setattr__(self, "id", digest if self.iam is None else self.project)
        arns = [f"arn:aws:iam::{self.home}:user/{self.name}" if self.iam is None else self.iam.arn]
        if self.iam is not None and self.iam.is_role:
            arns.append(f"arn:aws:sts::{self.project}:assumed-role/{self.name}")
        elif self.iam is not None and self.iam.federated_name:
            arns.append(f"arn:aws:sts::{self.project}:federated-user/{self.iam.federated_name}")
        object.__setattr__(self, "names", (self.project, *arns))

    @property
    def role(self) -> ProjectRole | None:
        """The user's role in `project`. IAM users and IAM roles have policies instead."""
        if self.iam is not None:
            return None
        if self.guest:
            return ProjectRole.GUEST
        if self.service or self.reseller:
            return ProjectRole.SERVICE if self.service else ProjectRole.RESELLER_ADMIN
        return ProjectRole.READER if self.reader else ProjectRole.ADMIN if self.admin else ProjectRole.MEMBER

    @property
    def role_ids(self) -> tuple[str, ...]:
        """The IDs of `role`, of the roles that it includes, and of their custom roles."""
        return (*(self.role.implied if self.role else ()), *(self.custom_roles or ()))

    @property
    def is_reseller(self) -> bool:
        """Whether they may act on every account of the object store."""
        return self.admin or self.reseller

    @property
    def unique_id(self) -> str:
        """What policies call aws:userid."""
        if self.iam is None:
            return self.id
        if self.iam.federated_name:
            return f"{self.project}:{self.iam.federated_name}"
        return f"{self.iam.id}:{self.name.partition('/')[2]}" if self.iam.is_role else self.iam.id

    @property
    def is_federated(self) -> bool:
        """Whether they sign with credentials of GetFederationToken."""
        return self.iam is not None and bool(self.iam.federated_name)

    @property
    def is_confined(self) -> bool:
        """Whether these credentials have limits that they could escape by creating other credentials."""
        return self.limits is not None or (self.iam is not None and bool(self.iam.restrictions))

    @property
    def is_restricted(self) -> bool:
        """Whether their rights can differ between the objects of a bucket that has no policy."""
        return self.limits is not None or self.iam is not None

    @property
    def full_name(self) -> str:
        """The user's ID, HOME:NAME, which is the same in every project."""
        return f"{self.home}:{self.name}"


@dataclass(frozen=True, slots=True)
class NewUser:
    """A user just made, with the secrets in clear, for the only time."""

    user: User
    access_key: str
    secret_key: str = field(repr=False)
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class UserRecord:
    """A user as stored."""

    user: User
    """Says who they are, not what they may do: requests get theirs from `scopes.scoped`."""
    secret_keys: tuple[tuple[str, bytes], ...] = field(repr=False)
    """Access key and encrypted secret."""
    salt: bytes = field(repr=False)
    password_hash: bytes = field(repr=False)
    etag: str = ""
    """Of the stored object, for conditional replacement."""
    described: tuple[AccessKey, ...] = ()
    """What else is known of the access keys, as far as there is anything."""
    stored_profile: Profile | None = None

    @property
    def profile(self) -> Profile:
        """Domain, groups, roles and application credentials."""
        return self.stored_profile or Profile.of_owner(self.user.home, self.user.admin)

    def project_of(self, access_key: str) -> str:
        """The project that one of the access keys acts in."""
        return self.access_key(access_key).project or self.user.home

    def access_key(self, access_key: str) -> AccessKey:
        """What is known of one of the access keys."""
        return next((key for key in self.described if key.access_key == access_key), AccessKey(access_key))


def is_name(name: str) -> bool:
    """Whether a project or a user may be called so."""
    return _NAME.fullmatch(name) is not None and _encodable(name) and len(name.encode()) <= NAME_BYTES_MAX


def is_access_key(access_key: str) -> bool:
    """Whether an access key may look so."""
    return _IMPORTED_KEY.fullmatch(access_key) is not None


def check_new_user(project: str, name: str, display_name: str, email: str) -> None:
    """Check the names and texts of a new user. Raises InvalidUser."""
    check_name(project, "project")
    check_name(name, "user name")
    check_text(display_name, "display name")
    check_text(email, "email")


def check_name(value: str, what: str) -> None:
    """Check that a project or a user may be called so. Raises InvalidUser."""
    if not is_name(value):
        raise InvalidUser(
            f"the {what} {value!r} must be 1 to {NAME_BYTES_MAX} bytes without spaces, control characters or any of "
            ": / , \\ \" ' < > % & ? #"
        )


def check_text(value: str, what: str) -> None:
    """Check that the text is one short line. A description may also have line breaks and tabs. Raises InvalidUser."""
    allowed = "\t\r\n" if what == "description" else ""
    if not _encodable(value) or len(value.encode()) > _TEXT_BYTES_MAX or has_control(value, C0, allowed=allowed):
        raise InvalidUser(f"the {what} must be at most {_TEXT_BYTES_MAX} bytes without control characters")


def check_label(value: str, what: str) -> None:
    """Check that a group, domain, tag or credential may be called so. Raises InvalidUser."""
    if not value.strip() or len(value) > _LABEL_CHARS_MAX or not value.isprintable():
        raise InvalidUser(f"the {what} must have 1 to {_LABEL_CHARS_MAX} printable characters")


def domain_home(domain: str) -> str:
    """What stands for the project in the ID of a user who was created without one."""
    return f"@{domain}"


def with_profile(record: UserRecord, **changes: Any) -> UserRecord:
    """The record with a changed profile, and an `admin` flag that agrees with it."""
    profile, home = replace(record.profile, **changes), record.user.home
    admin = profile.direct_role(home) is ProjectRole.ADMIN
    stored = None if profile == Profile.of_owner(home, admin) else profile
    return replace(record, user=replace(record.user, admin=admin), stored_profile=stored)


def check_stamp(record: UserRecord, stamp: bytes | None) -> None:
    """Check that the login with this stamp has not ended; None is no login. Raises BadCredentials.

    A request can be slow, or be accepted from a cache. It must leave nothing lasting in the record of a user who has a new
    password by now, or was created again. So call this inside the conditional write.
    """
    if stamp not in (None, record.user.stamp):
        raise BadCredentials("the login has ended; log in again")


def check_key_pair(access_key: str, secret_key: str, *, imported: bool = False) -> None:
    """Check the form of an access key and its secret.

    Raises InvalidUser. An `imported` key may have characters that version 0.2 does not accept.
    """
    if imported and not is_access_key(access_key):
        raise InvalidUser("an access key must be 3 to 120 ASCII characters, without spaces, commas or a leading slash")
    if not imported and not _ACCESS_KEY.fullmatch(access_key):
        raise InvalidUser(f"the access key {access_key!r} must be 3 to 120 letters, digits or . _ ~ + = -")
    if not _encodable(secret_key) or not _SECRET_KEY_LENGTH_MIN <= len(secret_key) <= _TEXT_BYTES_MAX:
        raise InvalidUser(f"the secret key must have {_SECRET_KEY_LENGTH_MIN} to {_TEXT_BYTES_MAX} characters")


def check_password(password: str) -> None:
    """Check a password's length and encoding. Raises InvalidUser."""
    if not password or not _encodable(password) or len(password) > _TEXT_BYTES_MAX:
        raise InvalidUser(f"the password must have 1 to {_TEXT_BYTES_MAX} characters")


def with_keys(record: UserRecord, keys: tuple[tuple[str, bytes], ...]) -> UserRecord:
    """The record with these secret keys and no others."""
    names = tuple(key for key, _ in keys)
    described = tuple(key for key in record.described if key.access_key in names)
    return replace(record, user=replace(record.user, access_keys=names), secret_keys=keys, described=described)


def with_description(record: UserRecord, key: AccessKey) -> UserRecord:
    """The record with this said of one of its access keys, in place of what was."""
    others = tuple(other for other in record.described if other.access_key != key.access_key)
    return replace(record, described=(*others, key))


def without_key(record: UserRecord, access_key: str) -> tuple[tuple[str, bytes], ...]:
    """The record's secret keys but one."""
    return tuple(pair for pair in record.secret_keys if pair[0] != access_key)


def encode_record(record: UserRecord) -> bytes:
    user = record.user
    keys = [(record.access_key(name), secret) for name, secret in record.secret_keys]
    stored: dict[str, Any] = {
        "version": _RECORD_VERSION,
        "project": user.project,
        "name": user.name,
        "display_name": user.display_name,
        "email": user.email,
        "admin": user.admin,
        "created_us": user.created_us,
        "stamp": user.stamp.hex(),
        "keys": [encode_key(key, secret) for key, secret in keys if key.plain],
        "limited_keys": [encode_key(key, secret) for key, secret in keys if not key.plain],
        "password": {"scheme": PASSWORD_SCHEME, "salt": record.salt.hex(), "hash": record.password_hash.hex()},
    }
    if record.stored_profile is not None:
        stored["profile"] = encode_profile(record.stored_profile)
    if not record.profile.owns(user.home):
        unusable = {
            "admin": False,
            "stamp": hashlib.sha256(user.stamp).digest()[:STAMP_BYTES].hex(),
            "keys": [],
            "password": stored["password"] | {"hash": ""},
        }
        stored |= {"hidden": {name: stored[name] for name in unusable}, **unusable}
    return json.dumps(stored).encode()


def decode_record(full_name: str, data: bytes, etag: str = "") -> UserRecord:
    """The reverse of `encode_record`. Raises CorruptRecord."""
    try:
        stored: Any = json.loads(data)
        stored |= stored.get("hidden", {})
        if stored["version"] != _RECORD_VERSION or stored["password"]["scheme"] != PASSWORD_SCHEME:
            raise ValueError("written by another version")
        keys = [decode_plain(key) for key in stored["keys"]]
        keys += filter(None, map(decode_limited, stored.get("limited_keys", ())))
        user = User(
            str(stored["project"]),
            str(stored["name"]),
            str(stored["display_name"]),
            str(stored["email"]),
            stored["admin"] is True,
            tuple(key.access_key for key, _ in keys),
            int(stored["created_us"]),
            bytes.fromhex(stored["stamp"]),
        )
        if user.full_name != full_name or len(user.stamp) != STAMP_BYTES:
            raise ValueError("not this user's")
        password = stored["password"]
        return UserRecord(
            user,
            tuple((key.access_key, secret) for key, secret in keys),
            bytes.fromhex(password["salt"]),
            bytes.fromhex(password["hash"]),
            etag,
            tuple(key for key, _ in keys if key != AccessKey(key.access_key)),
            decode_profile(stored["profile"]) if "profile" in stored else None,
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise CorruptRecord(f"the record of user {full_name} is corrupt: {error}") from error


def _encodable(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True

"""A project's IAM directory as one value: users, groups, roles, managed policies and identity providers.

Problem: IAM's rules span entities. A policy can't be deleted while it is attached, names are unique whatever their case,
and a renamed user keeps groups and keys. The store has no transaction over several objects.

Idea: all entities of a project are one document, replaced by compare-and-swap (see `directory_store`). Every change is then
atomic, and one read gives all policies of a user.

Invariants:
- Pure and immutable: a change gives a new directory.
- A document with a field that this version does not know is not used, because the field may be a restriction.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, ClassVar, Final, TypeVar

import orjson

from proxy.identity.access_keys import AccessKey, decode_limited, decode_plain, encode_key
from proxy.identity.users import CorruptRecord

_FORMAT: Final = 1


@dataclass(frozen=True, kw_only=True)
class Entity:
    """What has a name and an ARN in a project."""

    kind: ClassVar[str]
    """As ARNs have it."""
    id_prefix: ClassVar[str]
    count_max: ClassVar[int]
    """In one project."""

    name: str
    id: str
    """Never used again, unlike the name."""
    path: str = "/"
    created_us: int = 0
    tags: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class Holder(Entity):
    """An entity that has policies."""

    inline: Mapping[str, str] = field(default_factory=dict)
    """Documents by name."""
    attached: Sequence[str] = ()
    """ARNs of managed policies."""
    boundary: str = ""
    """The ARN of its permissions boundary. Groups have none."""


@dataclass(frozen=True, kw_only=True)
class IamUser(Holder):
    """A user who may do only what policies allow."""

    kind = "user"
    id_prefix = "AIDA"
    count_max = 5000

    groups: Sequence[str] = ()
    """Their ids."""
    keys: Sequence[tuple[AccessKey, bytes]] = field(default=(), repr=False)
    """With their encrypted secrets."""
    salt: str = field(default="", repr=False)
    password_hash: str = field(default="", repr=False)
    """Hexadecimal, as is the salt; "": the user can't log in to Swift."""
    password_created_us: int = 0


@dataclass(frozen=True, kw_only=True)
class Group(Holder):
    """Policies for several users."""

    kind = "group"
    id_prefix = "AGPA"
    count_max = 500


@dataclass(frozen=True, kw_only=True)
class Role(Holder):
    """Policies for the sessions of whoever the trust policy lets in."""

    kind = "role"
    id_prefix = "AROA"
    count_max = 1000

    trust_policy: str = ""
    description: str = ""
    session_s_max: int = 3600


@dataclass(frozen=True)
class PolicyVersion:
    """One document of a managed policy."""

    document: str
    created_us: int = 0


@dataclass(frozen=True, kw_only=True)
class ManagedPolicy(Entity):
    """A policy that can be attached to many holders."""

    kind = "policy"
    id_prefix = "ANPA"
    count_max = 1500

    description: str = ""
    versions: Mapping[str, PolicyVersion] = field(default_factory=dict)
    default_version: str = "v1"
    version_count: int = 1
    """Of all that it ever had."""
    built_in: bool = False

    @property
    def document(self) -> str:
        """The policy document that is in force."""
        return self.versions[self.default_version].document


@dataclass(frozen=True, kw_only=True)
class Provider(Entity):
    """An OpenID Connect provider. Its name is its URL without the scheme."""

    kind = "oidc-provider"
    id_prefix = "AOPA"
    count_max = 100

    url: str = ""
    client_ids: Sequence[str] = ()
    thumbprints: Sequence[str] = ()


def _built_in(name: str, *actions: str, effect: str = "Allow") -> ManagedPolicy:
    document = {"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": actions, "Resource": "*"}]}
    versions = {"v1": PolicyVersion(json.dumps(document))}
    return ManagedPolicy(name=name, id=f"ANPA{name.upper():0<17}", versions=versions, built_in=True)


BUILT_IN: Final = {
    f"arn:aws:iam::aws:policy/{policy.name}": policy
    for policy in (
        _built_in("AdministratorAccess", "*"),
        _built_in("AmazonS3FullAccess", "s3:*"),
        _built_in("AmazonS3ReadOnlyAccess", "s3:Get*", "s3:List*"),
        _built_in("AWSDenyAll", "*", effect="Deny"),
        _built_in("IAMFullAccess", "iam:*"),
        _built_in("IAMReadOnlyAccess", "iam:Get*", "iam:List*"),
        _built_in("ReadOnlyAccess", "s3:Get*", "s3:List*", "iam:Get*", "iam:List*"),
    )
}
"""AWS's managed policies, reduced to the services that exist here."""

E = TypeVar("E", bound=Entity)
_KINDS: Final[Mapping[str, type[Entity]]] = {
    kind.kind: kind for kind in (IamUser, Group, Role, ManagedPolicy, Provider)
}


@dataclass(frozen=True)
class Directory:
    """All IAM entities of one project."""

    project: str
    entities: Mapping[str, Entity] = field(default_factory=dict)
    """By id."""
    etag: str = ""
    """Of the stored document that this value comes from; "": there is none."""
    imported_users: frozenset[str] = frozenset()
    """Their names at the old server. A name outlasts its user, so that no later import brings a deleted one back."""

    @cached_property
    def _by_name(self) -> Mapping[tuple[str, str], Entity]:
        return {(one.kind, one.name.lower()): one for one in self.entities.values()}

    @cached_property
    def key_owners(self) -> Mapping[str, IamUser]:
        """Users by their access keys."""
        return {key.access_key: user for user in self.all(IamUser) for key, _ in user.keys}

    def find(self, kind: type[E], name: str) -> E | None:
        """The entity of this name, in whatever case."""
        found = self._by_name.get((kind.kind, name.lower()))
        return found if isinstance(found, kind) else None

    def by_arn(self, kind: type[E], arn: str) -> E | None:
        """The entity with exactly this ARN: one of the project, or a built-in policy."""
        name = arn.partition("/")[2] if kind is Provider else arn.rpartition("/")[2]
        found = BUILT_IN.get(arn) or self.find(kind, name)
        return found if isinstance(found, kind) and self.arn(found) == arn else None

    def all(self, kind: type[E]) -> list[E]:
        """The entities of a kind, in no order."""
        return [one for one in self.entities.values() if isinstance(one, kind)]

    def groups_of(self, user: IamUser) -> list[Group]:
        """The groups that a user is in."""
        return [group for group in map(self.entities.get, user.groups) if isinstance(group, Group)]

    def arn(self, entity: Entity) -> str:
        project = "aws" if isinstance(entity, ManagedPolicy) and entity.built_in else self.project
        return f"arn:aws:iam::{project}:{entity.kind}{entity.path}{entity.name}"

    def with_(self, entity: Entity) -> Directory:
        """The directory with a new or changed entity."""
        return replace(self, entities={**self.entities, entity.id: entity})

    def without(self, entity: Entity) -> Directory:
        return replace(self, entities={id_: one for id_, one in self.entities.items() if id_ != entity.id})


def encode_directory(directory: Directory) -> bytes:
    """A directory as it is stored: JSON."""
    entities = []
    for entity in directory.entities.values():
        fields = {"kind": entity.kind, **vars(entity)}
        if isinstance(entity, IamUser):
            fields["keys"] = [encode_key(key, secret) for key, secret in entity.keys if key.plain]
            fields["limited_keys"] = [encode_key(key, secret) for key, secret in entity.keys if not key.plain]
        entities.append(fields)
    imported = {"imported_users": sorted(directory.imported_users)} if directory.imported_users else {}
    return orjson.dumps({"version": _FORMAT, "entities": entities, **imported})


def decode_directory(project: str, data: bytes, etag: str) -> Directory:
    """The reverse of `encode_directory`. Raises CorruptRecord."""
    try:
        stored = orjson.loads(data)
        if stored["version"] != _FORMAT:
            raise ValueError("written by another version")
        entities = {one.id: one for one in map(_decode_entity, stored["entities"])}
        return Directory(project, entities, etag, frozenset(stored.get("imported_users", ())))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise CorruptRecord(f"the IAM directory of project {project} can't be read: {error}") from error


def _decode_entity(fields: dict[str, Any]) -> Entity:
    kind = _KINDS[fields.pop("kind")]
    if kind is IamUser:
        limited = filter(None, map(decode_limited, fields.pop("limited_keys")))
        fields["keys"] = (*map(decode_plain, fields["keys"]), *limited)
    elif kind is ManagedPolicy:
        fields["versions"] = {name: PolicyVersion(**one) for name, one in fields["versions"].items()}
    return kind(**fields)

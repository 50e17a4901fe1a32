"""An export as the IAM entities that it becomes.

A user becomes an IAM user. A service account becomes one more access key of that user, with its embedded policy on the
key. So it follows the user's rights and ends with the user, as in MinIO.

MinIO's names are free-form and case-sensitive. One that can't be used here gets a suffix, and a tag keeps the original.

Source: `policyDBGet` and `IsAllowedServiceAccount` in MinIO's cmd/.

Invariants: pure. Entities refer only to each other and to built-in policies, never to a namesake that was here before.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from proxy.identity.access_keys import NOTE_BYTES_MAX, AccessKey
from proxy.identity.directory import Directory, E, Entity, Group, IamUser, ManagedPolicy, PolicyVersion
from proxy.identity.users import InvalidUser, check_key_pair
from ringstead.commands.imports.iam.actions import covered
from ringstead.commands.imports.iam.export import Export, Key, Statement
from ringstead.commands.imports.iam.policies import lists_all_buckets, translate
from ringstead_common.control_characters import C0, replace_control

NAME_TAG: Final = "minio-name"
_BUILT_IN: Final = "arn:aws:iam::aws:policy/"
_STRICTER_HERE: Final = (
    (
        {"ListBucket", "GetBucketLocation"},
        "ListAllMyBuckets",
        "ListBuckets is refused, where MinIO showed some buckets",
    ),
    ({"PutObject"}, "PutObjectTagging", "uploads with tags are refused"),
    ({"PutObject", "DeleteObject"}, "GetObject", "requests with an ETag in If-Match are refused"),
    ({"GetObject"}, "GetObjectTagging", "copying an object with its tags is refused"),
)
"""Requests that MinIO allows with one of the first actions, and that need the second here. Granting it would give more."""


@dataclass(frozen=True, kw_only=True)
class Destination:
    """The project as it is."""

    directory: Directory
    imported: Sequence[Entity]
    """By earlier runs."""
    owners: Collection[str]
    """Their names, which no IAM user can have."""
    taken_keys: Mapping[str, str]
    """The export's access keys that belong to somebody else, and to whom."""
    seal: Callable[[str, str], bytes]
    """The stored form of an access key's secret. An unchanged secret keeps its bytes."""
    random_bytes: Callable[[int], bytes]
    now_us: int


class Conversion:
    """The entities of an export, and what the operator must know about them."""

    def __init__(self, export: Export, root_user: str, destination: Destination) -> None:
        self._export = export
        self._root_user = root_user
        self._destination = destination
        self.warnings: defaultdict[str, list[str]] = defaultdict(list)
        """Whom each difference concerns."""
        self.left_out: defaultdict[str, list[str]] = defaultdict(list)
        """Access keys that will not work, by reason."""
        self._keys = self._usable_keys()
        self._policies = self._named(ManagedPolicy, export.policies)
        self._groups = self._named(Group, export.groups)
        users = self._named(IamUser, sorted({*export.users, *self._keys}))
        is_renamed = any(user.name != name for name, user in users.items())
        self._name_key = f"aws:PrincipalTag/{NAME_TAG}" if is_renamed else "aws:username"
        self._used = {
            name for names in (*export.user_policies.values(), *export.group_policies.values()) for name in names
        }
        self.entities: list[Entity] = [
            *map(self._policy, self._policies),
            *map(self._group, self._groups),
            *(self._user(name, user) for name, user in users.items()),
        ]
        for name in (*export.external_policies, *sorted(export.group_policies.keys() - export.groups.keys())):
            self.warnings["users and groups of LDAP or OpenID are not imported; give them a role"].append(name)

    def _usable_keys(self) -> dict[str, dict[str, Key]]:
        """Return the keys that can be imported, by user and access key. It notes why the others are left out."""
        found: dict[str, dict[str, Key]] = {}
        for name, key in {**self._export.users, **self._export.service_accounts}.items():
            if reason := self._obstacle(name, key):
                self.left_out[reason].append(name)
            else:
                found.setdefault(key.user, {})[name] = key
        return found

    def _obstacle(self, name: str, key: Key) -> str:
        if key.is_external:
            return "the user is in LDAP or at an OpenID provider; create an IAM user for the application"
        if key.user not in self._export.users and (key.user != self._root_user or not key.user):
            return f"the export has no user {key.user}; if that is MinIO's root user, add --root-user {key.user}"
        if key.groups and not set(key.groups) <= set(self._groups_of(key.user)):
            return "the key has groups that its user lacks; create an IAM user for the application"
        if name in self._destination.taken_keys:
            return (
                f"{self._destination.taken_keys[name]} has this key; remove it there, or give the application a new one"
            )
        try:
            check_key_pair(name, key.secret, imported=True)
        except InvalidUser as error:
            return str(error)
        return ""

    def _named(self, kind: type[E], originals: Iterable[str]) -> dict[str, E]:
        """Empty entities by their name in MinIO. Those of an earlier run keep their ID and ARN."""
        here = self._destination
        earlier = {one.tags[NAME_TAG]: one for one in here.imported if isinstance(one, kind)}
        taken = {one.name.lower() for one in here.directory.all(kind)}
        taken.update(map(str.lower, here.owners if kind is IamUser else ()))
        found = {}
        for original in originals:
            id_ = kind.id_prefix + base64.b32encode(here.random_bytes(11)).decode()[:17]
            one = earlier.get(original) or kind(name=_free_name(original, taken), id=id_, created_us=here.now_us)
            taken.add(one.name.lower())
            found[original] = kind(
                name=one.name, id=one.id, path=one.path, created_us=one.created_us, tags={NAME_TAG: original}
            )
            if one.name != original:
                self.warnings["renamed, because the name is taken or not valid here"].append(
                    f"{kind.kind} {original} to {one.name}"
                )
        return found

    def _translate(self, statements: Sequence[Statement], subject: str, *, in_use: bool = True) -> str:
        document, differences = translate(statements, self._name_key)
        for difference in differences if in_use else ():
            self.warnings[difference].append(subject)
        return document

    def _policy(self, name: str) -> ManagedPolicy:
        policy = self._policies[name]
        document = self._translate(self._export.policies[name], f"policy {name}", in_use=name in self._used)
        return replace(policy, versions={"v1": PolicyVersion(document, policy.created_us)})

    def _arns(self, names: Iterable[str]) -> list[str]:
        """MinIO skips a policy that no longer exists."""
        return [self._destination.directory.arn(self._policies[name]) for name in names if name in self._policies]

    def _group(self, name: str) -> Group:
        attached = self._arns(self._export.group_policies.get(name, ()))
        if not self._export.groups[name].enabled:
            attached.append(f"{_BUILT_IN}AWSDenyAll")
            self.warnings[
                "disabled, so its members have no rights, as in MinIO; detach AWSDenyAll to enable it"
            ].append(f"group {name}")
        return replace(self._groups[name], attached=attached)

    def _groups_of(self, user: str) -> list[str]:
        return [name for name, members in self._export.groups.items() if user in members.names]

    def _user(self, name: str, user: IamUser) -> IamUser:
        export, own = self._export, self._export.users.get(name)
        keys = [self._key(*pair, user, own is None or own.enabled) for pair in self._keys.get(name, {}).items()]
        if own is None:
            return replace(user, keys=keys, attached=[f"{_BUILT_IN}AmazonS3FullAccess"])
        groups, direct = self._groups_of(name), export.user_policies.get(name, ())
        policies = [*direct, *(policy for group in groups for policy in export.group_policies.get(group, ()))]
        self._warn_if_stricter([one for policy in policies for one in export.policies.get(policy, ())], f"user {name}")
        return replace(user, keys=keys, attached=self._arns(direct), groups=[self._groups[one].id for one in groups])

    def _key(self, name: str, key: Key, user: IamUser, is_user_enabled: bool) -> tuple[AccessKey, bytes]:
        self._warn_if_stricter(key.policy or (), f"key {name}")
        described = AccessKey(
            name,
            replace_control(key.note, C0, " ").encode()[:NOTE_BYTES_MAX].decode(errors="ignore"),
            user.created_us,
            disabled=not (key.enabled and is_user_enabled),
            expires_us=key.expires_us,
            policy="" if key.policy is None else self._translate(key.policy, f"key {name}"),
        )
        return described, self._destination.seal(name, key.secret)

    def _warn_if_stricter(self, statements: Sequence[Statement], subject: str) -> None:
        allowed = {name for one in statements if one.allows for name in covered(one)}
        if not any(map(lists_all_buckets, statements)):
            allowed.discard("ListAllMyBuckets")
        for enough, needed, outcome in _STRICTER_HERE:
            if allowed & enough and needed not in allowed:
                self.warnings[f"without s3:{needed}, {outcome}"].append(subject)


def _free_name(original: str, taken: Collection[str]) -> str:
    valid = re.sub(r"[^\w+=.@-]", "-", original, flags=re.ASCII)[:64]
    name = original if valid == original else ""
    while not name or name.lower() in taken:
        name = f"{valid[:57]}-{hashlib.sha256((original + name).encode()).hexdigest()[:6]}"
    return name

"""The storage policies of a cluster, with its default and its S3 storage classes, as one value.

Buckets and objects carry a copy of their policy. So deleting a policy only stops it from being chosen, and no data moves.
They still show its name, which therefore can't be given to another layout: the table remembers deleted policies.

Invariants: pure; names differ in more than case; the default and every storage class name a policy of the table.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from proxy.store.bucket_settings.lifecycle_transitions import ARCHIVES
from proxy.store.model import NoSuchPolicy, PolicyRefused, Unavailable
from proxy.store.policies.policy import STANDARD as STANDARD
from proxy.store.policies.policy import StoragePolicy, pack_policy, unpack_policy
from ringstead_common.messages import short

BUILT_IN: Final = "default"
"""The name of the built-in policy, the ring's own replicas, also where another policy is the cluster's default."""
STORAGE_CLASSES: Final = (
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "REDUCED_REDUNDANCY",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
)
"""Those that a policy can have. They are AWS's, because many clients refuse other names."""
POLICIES_MAX: Final = 64
DELETED_MAX: Final = 1000
"""Beyond this the oldest deleted names are forgotten."""

_FORMAT: Final = 1
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+-]{0,63}")


@dataclass(frozen=True, slots=True)
class PolicyTable:
    """The policies that can be chosen. The built-in one is not listed, and is None wherever a policy is returned."""

    policies: tuple[StoragePolicy, ...] = ()
    default: StoragePolicy | None = None
    """What a new bucket gets unless its creator chooses."""
    classes: Mapping[str, str] = field(default_factory=dict)
    """The name of the policy of each storage class that has one."""
    deleted: tuple[StoragePolicy, ...] = ()

    def __post_init__(self) -> None:
        assert self.default is None or self.default in self.policies
        assert set(self.classes.values()) <= {policy.name for policy in self.policies}

    def named(self, name: str) -> StoragePolicy | None:
        """The policy of that name, in any case, as in Swift. Raises NoSuchPolicy."""
        if name.lower() == BUILT_IN:
            return None
        if policy := _find(self.policies, name):
            return policy
        names = ", ".join([BUILT_IN, *(policy.name for policy in self.policies)])
        raise NoSuchPolicy(f"there is no storage policy {short(name)!r}; the cluster has: {names}")

    def for_class(self, storage_class: str) -> StoragePolicy | None:
        """The policy of a storage class. STANDARD and "" give None: the bucket decides. Raises NoSuchPolicy."""
        if storage_class in ("", STANDARD):
            return None
        if storage_class not in self.classes:
            known = ", ".join([STANDARD, *self.classes])
            raise NoSuchPolicy(
                f"no storage policy has the storage class {short(storage_class)!r}; the cluster has: {known}"
            )
        return self.named(self.classes[storage_class])

    def class_of(self, policy: StoragePolicy | None) -> str:
        """The storage class of a policy; empty if it has none."""
        return next((one for one, name in self.classes.items() if policy and name == policy.name), "")

    def with_policy(self, policy: StoragePolicy, storage_class: str = "") -> PolicyTable:
        """Return the table with one more policy. Adding the very same again changes nothing. Raises PolicyRefused."""
        _check_name(policy.name)
        if storage_class and storage_class not in STORAGE_CLASSES:
            raise PolicyRefused(f"a policy's storage class is one of {', '.join(STORAGE_CLASSES)}")
        if existing := _find(self.policies, policy.name):
            if (existing, self.class_of(existing)) == (policy, storage_class):
                return self
            raise PolicyRefused(
                f"the policy {existing.name} exists ({existing.layout}), and policies never change; choose another name"
            )
        earlier = _find(self.deleted, policy.name)
        if earlier is not None and earlier.layout != policy.layout:
            raise PolicyRefused(
                f"the deleted policy {earlier.name} was {earlier.layout}, and buckets may still have it; choose another name"
            )
        if storage_class in self.classes:
            raise PolicyRefused(
                f"the storage class {storage_class} belongs to the policy {self.classes[storage_class]}"
            )
        if len(self.policies) >= POLICIES_MAX:
            raise PolicyRefused(f"a cluster has at most {POLICIES_MAX} storage policies; delete one first")
        classes = {**self.classes, storage_class: policy.name} if storage_class else self.classes
        deleted = tuple(one for one in self.deleted if one != earlier)
        return PolicyTable((*self.policies, policy), self.default, classes, deleted)

    def with_default(self, name: str) -> PolicyTable:
        """The table with another default. Raises NoSuchPolicy."""
        return replace(self, default=self.named(name))

    def without(self, name: str) -> PolicyTable:
        """Return the table without a policy and its storage class. Raises NoSuchPolicy, PolicyRefused."""
        policy = self.named(name)
        if policy is None:
            raise PolicyRefused("the built-in policy can't be deleted")
        if policy == self.default:
            raise PolicyRefused(
                f"new buckets get {policy.name}; choose another first with `ringstead storage-policy default NAME`"
            )
        classes = {one: owner for one, owner in self.classes.items() if owner != policy.name}
        others = tuple(one for one in self.policies if one != policy)
        return PolicyTable(others, self.default, classes, (*self.deleted, policy)[-DELETED_MAX:])


def name_of(policy: StoragePolicy | None) -> str:
    """What users call a policy."""
    return BUILT_IN if policy is None else policy.name


def class_warning(storage_class: str) -> str:
    """What an operator should know about a policy's class; empty if nothing."""
    if storage_class not in ARCHIVES:
        return ""
    return (
        f"`aws s3 sync` and s5cmd skip objects in {storage_class}, although they are readable. GLACIER_IR avoids that."
    )


def pack_table(table: PolicyTable) -> bytes:
    document = {
        "format": _FORMAT,
        "policies": [pack_policy(policy) for policy in table.policies],
        "default": pack_policy(table.default),
        "classes": dict(table.classes),
        "deleted": [pack_policy(policy) for policy in table.deleted],
    }
    return json.dumps(document).encode()


def unpack_table(data: bytes | None) -> PolicyTable:
    """The reverse of `pack_table`; None gives the empty table. Raises Unavailable for a later format."""
    if data is None:
        return PolicyTable()
    document = json.loads(data)
    if document["format"] != _FORMAT:
        raise Unavailable("a later release has written the storage policies; upgrade this node")
    policies, deleted = (tuple(filter(None, map(unpack_policy, document[key]))) for key in ("policies", "deleted"))
    return PolicyTable(policies, unpack_policy(document["default"]), document["classes"], deleted)


def _find(policies: tuple[StoragePolicy, ...], name: str) -> StoragePolicy | None:
    return next((policy for policy in policies if policy.name.lower() == name.lower()), None)


def _check_name(name: str) -> None:
    if name.lower() == BUILT_IN:
        raise PolicyRefused(f"{BUILT_IN} is the name of the built-in policy; choose another")
    if not _NAME.fullmatch(name):
        raise PolicyRefused(
            "a policy's name has 1 to 64 letters, digits and . _ + -, and begins with a letter or digit"
        )

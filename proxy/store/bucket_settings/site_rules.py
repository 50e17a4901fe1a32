"""A bucket's replication rules, as its metadata holds them.

A *link* joins one creation of a bucket to one bucket of a remote. It has a queue and a ledger of its own, so a target that
is down delays no other. Its rules choose the objects. S3, Swift, the command line and the console all set these values.

Source: ReplicationConfiguration in botocore's model of S3. Permanent deletions are MinIO's addition.

Invariant: pure.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final
from urllib.parse import parse_qsl

import orjson

from proxy.store.envelope import Mode
from proxy.store.model import TAGGING, ObjectInfo

REPLICATION: Final = "sys:replication"
"""The item of a container's metadata. Only in clusters of data format 3."""
DATABASES_REMOTE: Final = "sys:databases-remote"
"""In an account's metadata: the remote to which the buckets of its managed databases get a link."""
NO_ACCOUNT: Final = "-"
RULES_MAX: Final = 100
LINKS_PER_BUCKET_MAX: Final = 8
"""Each write waits for a row in each queue."""


@dataclass(frozen=True, slots=True)
class Rule:
    """Which objects are copied, and how."""

    id: str = ""
    enabled: bool = True
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    delete_markers: bool = False
    """Deletions that destroy nothing at the target follow."""
    deletions: bool = False
    """Permanent deletions follow."""
    since: int = 0
    """Only versions from this timestamp on; 0 includes the existing ones."""
    kms_objects: bool = True
    replica_changes: bool = True
    """New tags, metadata and locks of a version that came from the target go back there."""
    storage_class: str = ""
    kms_key: str = ""
    """At the target. Empty: its default class, and the key of the same name."""

    def covers(self, key: bytes) -> bool:
        """Whether it can apply to this key."""
        return self.enabled and key.startswith(self.prefix.encode())


@dataclass(frozen=True, slots=True)
class Sync:
    """What Swift's container sync expects of its target."""

    to: str
    """X-Container-Sync-To as it was written."""
    account: str
    """NO_ACCOUNT for a server that is not Ringstead."""
    key_digest: str = ""
    """See sync_keys."""


@dataclass(frozen=True, slots=True)
class Link:
    """The rules for one target, the highest priority first."""

    remote: str
    bucket: str
    rules: tuple[Rule, ...] = (Rule(),)
    bytes_per_s: int = 0
    """0: no limit."""
    id: str = ""
    by_admin: bool = False
    """An administrator made it, so the remote need not be open to the project."""
    changed: int = 0
    """The timestamp at which it got these rules."""
    by_owner: bool = False
    """Its author owns the whole project, so segments in other containers can be sent (proxy.sites.segments)."""
    sync: Sync | None = None

    @property
    def enabled(self) -> bool:
        """Whether any rule is enabled."""
        return any(rule.enabled for rule in self.rules)

    @property
    def target(self) -> str:
        """The target as `REMOTE/BUCKET`."""
        return f"{self.remote}/{self.bucket}"

    def covers(self, key: bytes) -> bool:
        """Whether some rule can apply to this key."""
        return any(rule.covers(key) for rule in self.rules)

    def resumed(self) -> Link:
        """Itself, with all rules enabled if none is."""
        return self if self.enabled else replace(self, rules=tuple(replace(rule, enabled=True) for rule in self.rules))

    def rule_for(self, key: bytes, info: ObjectInfo) -> Rule | None:
        """The rule under which a version or delete marker is copied."""
        rule = self._first(key, info.metadata.get(TAGGING, ""))
        if rule is None or info.timestamp < rule.since or (info.delete_marker and not rule.delete_markers):
            return None
        uses_kms = info.envelope is not None and info.envelope.encryption.mode is Mode.KMS
        return None if uses_kms and not rule.kms_objects else rule

    def deletion_rule(self, key: bytes) -> Rule:
        """The rule that says whether deletions follow.

        What is deleted has no tags to compare. So they don't follow if a rule with tags has the higher priority.
        """
        return next((rule for rule in self.rules if rule.covers(key)), Rule())

    def _first(self, key: bytes, tagging: str) -> Rule | None:
        for rule in self.rules:
            if rule.covers(key) and (not rule.tags or {*rule.tags} <= {*parse_qsl(tagging, keep_blank_values=True)}):
                return rule
        return None


@dataclass(frozen=True, slots=True)
class Replication:
    """All links of a bucket."""

    links: tuple[Link, ...] = ()
    document: str = ""
    """What an S3 client wrote, as JSON, so that it reads back unchanged. Empty after any other change."""


def pack(replication: Replication) -> str:
    """The item of the metadata; empty without links."""
    return orjson.dumps(replication).decode() if replication.links else ""


@lru_cache(maxsize=1024)
def unpack(text: str) -> Replication:
    """The reverse of `pack`. A damaged item has no links."""
    try:
        stored = orjson.loads(text)
        links = []
        for link in stored["links"]:
            rules = tuple(Rule(**{**rule, "tags": tuple(map(tuple, rule["tags"]))}) for rule in link["rules"])
            sync = Sync(**link["sync"]) if link.get("sync") else None
            links.append(Link(**{**link, "rules": rules, "sync": sync}))
        return Replication(tuple(links), stored["document"])
    except (ValueError, TypeError, KeyError):
        return Replication()

"""Answers about buckets and their keys."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class BucketDetails:
    """The totals include older versions and unfinished uploads.

    digests   by setting, for those that are set: changes whenever the setting does
    headers   Swift's metadata, without secrets

    `earlier_digests` has the same as `digests` for each of the cluster's other keys.
    """

    mark: str
    object_count: int
    size_bytes: int
    endpoint: str
    region: str
    digests: dict[str, str]
    headers: dict[str, str]
    earlier_digests: tuple[dict[str, str], ...] = ()

    def has_digest(self, setting: str, digest: str | None) -> bool:
        """Tell whether a setting is as it was when it had this digest. None stands for one that was not set."""
        return any(each.get(setting) == digest for each in (self.digests, *self.earlier_digests))


@dataclass(frozen=True, slots=True)
class BucketKeyDetails:
    """`access_keys` are the active ones. Only the request that creates a key gets its secret."""

    access_keys: tuple[str, ...]
    has_policy: bool = True
    secret_key: str = field(default="", repr=False)

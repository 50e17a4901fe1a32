"""Quotas as the metadata of containers and accounts have them.

A container's quota is Swift's `X-Container-Meta-Quota-Bytes` and `-Count`, which its owner may change. An account's is
system metadata that only administrators set.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from proxy.store.model import Metadata

CONTAINER_QUOTA: Final = ("meta:quota-bytes", "meta:quota-count")
ACCOUNT_QUOTA: Final = ("sys:quota-bytes", "sys:quota-count")


class Quota(NamedTuple):
    """The most that may be stored. None: no limit."""

    size_bytes: int | None = None
    object_count: int | None = None


def limit_of(text: str) -> int | None:
    """A limit from its text; None if that is no number of at most 19 digits."""
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= 19 else None


def quota_of(metadata: Metadata, items: tuple[str, str]) -> Quota | None:
    """The quota in these items of the metadata; None if there is none."""
    quota = Quota(*(limit_of(metadata.get(item, "")) for item in items))
    return None if quota == Quota() else quota

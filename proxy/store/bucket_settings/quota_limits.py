"""Quotas as the metadata of containers and accounts have them.

A container's quota is Swift's `X-Container-Meta-Quota-Bytes` and `-Count`, which its owner may change. An account's is
system metadata that only administrators set, for all that it holds or for the containers of one storage policy.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from proxy.store.model import Metadata

CONTAINER_QUOTA: Final = ("meta:quota-bytes", "meta:quota-count")
ACCOUNT_QUOTA: Final = ("sys:quota-bytes", "sys:quota-count")
_OF_POLICY: Final = "-policy-"


class Quota(NamedTuple):
    """The most that may be stored. None: no limit."""

    size_bytes: int | None = None
    object_count: int | None = None


def limit_of(text: str) -> int | None:
    """A limit from its text; None if that is no number of at most 19 digits."""
    digits = text.lstrip("0")
    return int(digits or "0") if text.isascii() and text.isdecimal() and len(digits) <= 19 else None


def quota_of(metadata: Metadata, items: tuple[str, str]) -> Quota | None:
    """The quota in these items of the metadata; None if there is none."""
    quota = Quota(*(limit_of(metadata.get(item, "")) for item in items))
    return None if quota == Quota() else quota


def policy_quota_items(policy: str) -> tuple[str, str]:
    """The items of an account that limit what it stores under the policy of that name."""
    size_item, count_item = (item + _OF_POLICY + policy.lower() for item in ACCOUNT_QUOTA)
    return size_item, count_item


def is_account_quota(item: str) -> bool:
    """Whether an item of an account is a limit, overall or by policy."""
    return item.startswith(ACCOUNT_QUOTA)


def policy_quotas_of(metadata: Metadata) -> dict[str, Quota]:
    """An account's quotas by the names of their policies, in lower case."""
    names = {item.partition(_OF_POLICY)[2] for item in metadata if is_account_quota(item) and _OF_POLICY in item}
    return {name: quota for name in names if (quota := quota_of(metadata, policy_quota_items(name))) is not None}

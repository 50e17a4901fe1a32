"""Swift's headers for quotas. A container's is metadata that its owner sets; an account's are for administrators.

An account has one quota for all that it holds, and one for each storage policy. As in Swift, a header that names a policy
which the cluster never had is ignored.

Source: Swift's middlewares container_quotas and account_quotas.

Invariant: a quota by policy is set only after the upgrade that lets every proxy enforce it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.access.authorization import Action
from proxy.http.message import HeaderList
from proxy.store.bucket_settings.quota_limits import (
    ACCOUNT_QUOTA,
    CONTAINER_QUOTA,
    is_account_quota,
    policy_quota_items,
)
from proxy.store.data_format import has_format_3
from proxy.store.model import Metadata
from proxy.store.storage_classes.policy_table import BUILT_IN
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError

_DIGITS_MAX: Final = 256
"""As long as any value of metadata."""
_LEGACY: Final = {ACCOUNT_QUOTA[0]: b"account-meta-quota-bytes"}
"""Counts where the newer header is missing or empty."""
_INVALID: Final = dict(zip(CONTAINER_QUOTA, ("Invalid bytes quota.", "Invalid count quota."), strict=True))


async def authorized_quota_changes(service: Service, call: Call) -> dict[str, str]:
    """What a PUT or POST changes of all an account's quotas; "" removes a limit. Raises Refused, SwiftError 400."""
    by_policy: dict[str, str] = {}
    if any(b"-quota-" in header and b"-policy-" in header for header in call.headers):
        table = await service.store.policies.stored()
        for name in (BUILT_IN, *(policy.name for policy in (*table.policies, *table.deleted))):
            by_policy |= _changes(call.headers, policy_quota_items(name))
    changes = account_quota_changes(call.headers) | by_policy
    if changes:
        await authorized(service, call, Action.ADMINISTER_ACCOUNT, call.account, b"")
    if not all(map(_is_limit, changes.values())):
        raise SwiftError(400)
    if any(by_policy.values()) and not has_format_3(service.store.cluster):
        raise SwiftError(400, "Quotas by storage policy need `ringstead upgrade finish` first")
    return changes


def account_quota_changes(headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """What a request changes of an account's overall quota; "" removes a limit."""
    return _changes(headers, ACCOUNT_QUOTA)


def check_quota(changes: Metadata, items: tuple[str, str]) -> None:
    """Refuse a limit that is no number. Raises SwiftError 400."""
    for item in items:
        if not _is_limit(changes.get(item, "")):
            raise SwiftError(400, _INVALID.get(item, ""))


def account_quota_headers(metadata: Metadata) -> HeaderList:
    """What GET and HEAD of an account show."""
    return [
        (b"X-" + _header(item).title(), limit.encode()) for item, limit in metadata.items() if is_account_quota(item)
    ]


def _changes(headers: Mapping[bytes, bytes], items: tuple[str, str]) -> dict[str, str]:
    changes = {}
    for item in items:
        names = (_header(item), _LEGACY[item]) if item in _LEGACY else (_header(item),)
        given = [headers[b"x-" + name] for name in names if b"x-" + name in headers]
        if any(headers.get(b"x-remove-" + name) for name in names):
            changes[item] = ""
        elif given:
            changes[item] = (given[0] or given[-1]).decode("latin-1")
    return changes


def _header(item: str) -> bytes:
    """The item's name in headers: `sys:quota-bytes` is `account-quota-bytes`."""
    return b"account-" + item.partition(":")[2].encode()


def _is_limit(text: str) -> bool:
    return not text or (text.isascii() and text.isdecimal() and len(text) <= _DIGITS_MAX)

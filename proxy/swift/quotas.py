"""Swift's headers for quotas. A container's is metadata that its owner sets; an account's is for administrators.

Source: Swift's middlewares container_quotas and account_quotas.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from proxy.http.message import HeaderList
from proxy.store.model import Metadata
from proxy.store.quota_limits import ACCOUNT_QUOTA, limit_of
from proxy.swift.errors import SwiftError

_OF_ACCOUNTS: Final = {
    b"account-meta-quota-bytes": ACCOUNT_QUOTA[0],
    b"account-quota-bytes": ACCOUNT_QUOTA[0],
    b"account-quota-count": ACCOUNT_QUOTA[1],
}


def account_quota_changes(headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """What a request changes of an account's quota; "" removes a limit."""
    changes = {}
    for header, item in _OF_ACCOUNTS.items():
        if b"x-remove-" + header in headers:
            changes[item] = ""
        elif b"x-" + header in headers:
            changes[item] = headers[b"x-" + header].decode("latin-1")
    return changes


def check_quota(changes: Metadata, items: tuple[str, str]) -> None:
    """Raises SwiftError 400 for a limit that is no number."""
    for item in items:
        if changes.get(item) and limit_of(changes[item]) is None:
            raise SwiftError(400, f"{item.partition(':')[2].title()} must be a whole number, without a unit")


def account_quota_headers(metadata: Metadata) -> HeaderList:
    """What GET and HEAD of an account show."""
    names = (b"X-Account-Quota-Bytes", b"X-Account-Quota-Count")
    return [
        (name, metadata[item].encode()) for name, item in zip(names, ACCOUNT_QUOTA, strict=True) if item in metadata
    ]

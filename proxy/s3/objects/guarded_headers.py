"""Headers of a GET or HEAD that need a permission of their own: the number of tags, the retention and the legal hold.

As at AWS, a caller who lacks the permission gets the object without them.

Invariant: an object without tags and locks costs no decision, nor does an owner's read in a bucket without a policy.
"""

from __future__ import annotations

from typing import Final

from proxy.access.authorization import may_see, owned
from proxy.access.operations import NEEDS
from proxy.http.message import HeaderList
from proxy.s3.call import Call
from proxy.s3.request.headers import TAGGING
from proxy.s3.request.locks import HOLD, MODE, UNTIL
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, RETENTION
from proxy.store.model import ObjectInfo
from proxy.store.store import ObjectStore

_BY_OPERATION: Final = {
    "GetObjectTagging": (TAGGING, (b"x-amz-tagging-count",)),
    "GetObjectRetention": (RETENTION, (MODE, UNTIL)),
    "GetObjectLegalHold": (LEGAL_HOLD, (HOLD,)),
}
GUARDED_ITEMS: Final = frozenset(item for item, _ in _BY_OPERATION.values())
_HEADERS: Final = frozenset(name for _, names in _BY_OPERATION.values() for name in names)


def without_guarded(headers: HeaderList) -> HeaderList:
    """The headers that every reader may see."""
    return [header for header in headers if header[0] not in _HEADERS]


async def permitted(store: ObjectStore, call: Call, info: ObjectInfo, headers: HeaderList) -> HeaderList:
    """The headers that this reader may see. Raises Unavailable."""
    for operation in NEEDS[call.operation].shows:
        item, names = _BY_OPERATION[operation]
        action = NEEDS[operation].action_for(call.version)
        if item not in info.metadata or owned(store, call.user, call.account, call.bucket, action, call.key, call):
            continue
        if not await may_see(store, call.who, action, call.settings, call.key, info):
            headers = [header for header in headers if header[0] not in names]
    return headers

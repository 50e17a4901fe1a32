"""Passes requests about buckets to the object store, once `may` has allowed them."""

from __future__ import annotations

from typing import Any

from scheduler.errors import RequestError
from scheduler.requests import buckets
from scheduler.requests.base import Request
from scheduler.service.service import Context, handles


async def _ask_store(request: Request[Any], context: Context) -> Any:
    if context.tools.buckets is None:
        raise RequestError("this controller has no object store")
    return await context.tools.buckets(request, context.caller.user, context.caller.admin)


handles(buckets.ShowBucket)(_ask_store)
handles(buckets.CheckBucket)(_ask_store)
handles(buckets.PutBucket)(_ask_store)
handles(buckets.DeleteBucket)(_ask_store)
handles(buckets.ShowBucketKey)(_ask_store)
handles(buckets.PutBucketKey)(_ask_store)
handles(buckets.DeleteBucketKey)(_ask_store)

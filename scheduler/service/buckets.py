"""Passes requests about buckets to the object store, once `may` has allowed them."""

from __future__ import annotations

from functools import partial

from scheduler.answers.buckets import BucketDetails, BucketKeyDetails
from scheduler.errors import RequestError
from scheduler.requests import buckets
from scheduler.requests.base import A, Request
from scheduler.service.service import Context, handles


async def _ask_store(request: Request[A], context: Context) -> A:
    if context.tools.buckets is None:
        raise RequestError("this controller has no object store")
    check_lease = partial(context.read, lambda _: None)
    if context.guard:
        await check_lease()
    answer: A = await context.tools.buckets(request, context.caller.user, context.caller.admin, check_lease)
    return answer


@handles(buckets.ShowBucket)
async def show_bucket(request: buckets.ShowBucket, context: Context) -> BucketDetails:
    return await _ask_store(request, context)


@handles(buckets.CheckBucket)
async def check_bucket(request: buckets.CheckBucket, context: Context) -> dict[str, str]:
    return await _ask_store(request, context)


@handles(buckets.PutBucket)
async def put_bucket(request: buckets.PutBucket, context: Context) -> None:
    await _ask_store(request, context)


@handles(buckets.DeleteBucket)
async def delete_bucket(request: buckets.DeleteBucket, context: Context) -> bool:
    return await _ask_store(request, context)


@handles(buckets.ShowBucketKey)
async def show_bucket_key(request: buckets.ShowBucketKey, context: Context) -> BucketKeyDetails:
    return await _ask_store(request, context)


@handles(buckets.PutBucketKey)
async def put_bucket_key(request: buckets.PutBucketKey, context: Context) -> BucketKeyDetails:
    return await _ask_store(request, context)


@handles(buckets.DeleteBucketKey)
async def delete_bucket_key(request: buckets.DeleteBucketKey, context: Context) -> None:
    await _ask_store(request, context)

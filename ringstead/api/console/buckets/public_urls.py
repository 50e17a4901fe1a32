"""The URL at which anyone can read an object. The APIs' own check decides, for an anonymous request without a referrer."""

from __future__ import annotations

from urllib.parse import quote, urlencode

from proxy.access.authorization import Action, Refused, RequestFacts, Who, authorize
from proxy.store.bucket_names import BucketNames
from proxy.store.model import StoreError
from ringstead.api.console.buckets.bucket import Bucket
from ringstead.api.console.buckets.signing import path_of


async def public_url(bucket: Bucket, key: str, version: str) -> str:
    """Empty unless the object is known to be public. A container without a name in S3 gets Swift's URL."""
    store, account, container = bucket.visit.backend.store, bucket.settings.account, bucket.settings.container
    endpoint = bucket.visit.backend.store_url(bucket.visit.request)
    action = Action.GET_OBJECT_VERSION if version else Action.GET_OBJECT
    try:
        in_s3 = await BucketNames(store, store.now_us).owner(container) == account
        if version and not in_s3:
            return ""
        who = Who(None, facts=RequestFacts("", endpoint.startswith("https:"), {}), swift=not in_s3)
        await authorize(store, who, action, account, container, key.encode(), version=version or None)
    except (Refused, StoreError):
        return ""
    root = endpoint if in_s3 else f"{endpoint}/v1/{quote(account)}"
    return root + path_of(bucket.name, key) + (f"?{urlencode({'versionId': version})}" if version else "")

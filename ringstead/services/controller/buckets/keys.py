"""A key for some buckets is an IAM user of the project, with one policy and no password.

Rejected: a restricted key of the stack's user. It would end when that person leaves, and the operator has no keys.
"""

from __future__ import annotations

from typing import Final

from proxy.access.bucket_user import buckets_policy
from proxy.iam.protocol import IamError
from proxy.identity.directory import IamUser
from proxy.identity.directory_store import read_directory
from ringstead.services.controller.buckets.client import Client
from ringstead.services.controller.buckets.lifetime import require
from scheduler.answers.buckets import BucketKeyDetails
from scheduler.requests.buckets import DeleteBucketKey, PutBucketKey, ShowBucketKey

_POLICY: Final = "stack-buckets"


async def _find(client: Client, name: str) -> IamUser | None:
    directory = await read_directory(client.store, client.user.project)
    return next((each for each in directory.all(IamUser) if each.name == name), None)


async def _delete_keys(client: Client, user: IamUser) -> None:
    for key, _ in user.keys:
        await client.iam("DeleteAccessKey", user.name, AccessKeyId=key.access_key)


async def show(client: Client, request: ShowBucketKey | PutBucketKey) -> BucketKeyDetails:
    """Return the key's working access keys, and whether its policy is the one that the request describes."""
    if (user := await _find(client, request.name)) is None:
        raise IamError("NoSuchEntity", f"there is no IAM user {request.name}")
    return BucketKeyDetails(
        tuple(key.access_key for key, _ in user.keys if key.works(client.store.now_us())),
        dict(user.inline).get(_POLICY) == buckets_policy(request.buckets, writes=request.writes),
    )


async def put(client: Client, request: PutBucketKey) -> BucketKeyDetails:
    """Create the key's IAM user if it is missing, and set its policy. With `renew`, replace its access keys by a new one."""
    for bucket in request.buckets:
        await require(client, bucket)
    if (user := await _find(client, request.name)) is None:
        await client.iam("CreateUser", request.name, Path="/stacks/")
    policy = buckets_policy(request.buckets, writes=request.writes)
    await client.iam("PutUserPolicy", request.name, PolicyName=_POLICY, PolicyDocument=policy)
    if not request.renew:
        return await show(client, request)
    if user:
        await _delete_keys(client, user)
    key = (await client.iam("CreateAccessKey", request.name))["AccessKey"]
    return BucketKeyDetails((key["AccessKeyId"],), secret_key=key["SecretAccessKey"])


async def delete(client: Client, request: DeleteBucketKey) -> None:
    """Delete the key's IAM user with its access keys and policy, if it exists."""
    if user := await _find(client, request.name):
        await _delete_keys(client, user)
        if _POLICY in dict(user.inline):
            await client.iam("DeleteUserPolicy", user.name, PolicyName=_POLICY)
        await client.iam("DeleteUser", user.name)

"""Bucket policies: set, shown, deleted, and whether one makes its bucket public.

What a policy means, and what is refused in one, is in `proxy.access.bucket_policy`. Here is what depends on the bucket: its
public access block, the users that there are, and the room in its metadata.

Source: API_PutBucketPolicy, API_GetBucketPolicy, API_DeleteBucketPolicy, API_GetBucketPolicyStatus.

Setting or deleting a policy returns when every proxy follows the change. A bucket's first policy needs no wait if it only
allows, because a proxy reads the settings again before it refuses a request.

Invariant: a policy is shown as it was set, byte for byte, without an editor's byte-order mark.
"""

from __future__ import annotations

from proxy.access.authorization import Action, Resource, may
from proxy.access.bucket_policy import POLICY_BYTES_MAX, compiled, parse
from proxy.access.conditions import MalformedPolicy
from proxy.access.policy import Policy
from proxy.access.policy_language import check_readable_by_0_2
from proxy.http.message import Response
from proxy.identity.user_store import UserStore
from proxy.s3.buckets.changes import change_settings
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error
from proxy.s3.xml import CONTENT_TYPE, DocumentTooLong, document, element, read_body
from proxy.store.bucket_settings.settings import POLICY, PUBLIC_ACCESS_BLOCK, ContainerSettings
from proxy.store.data_format import has_format_3
from proxy.store.names import CONTAINER, container_key
from proxy.store.store import ObjectStore
from ringstead_common.text import NotText, text_of


class Policies:
    """The operations on bucket policies. `settle_s`: after so long every proxy knows new settings."""

    def __init__(self, store: ObjectStore, settle_s: float = 0.0) -> None:
        self._store = store
        self._settle_s = settle_s

    def operations(self) -> dict[str, Operation]:
        return {
            "DeleteBucketPolicy": self.delete_policy,
            "GetBucketPolicy": self.get_policy,
            "GetBucketPolicyStatus": self.get_status,
            "PutBucketPolicy": self.put_policy,
        }

    async def get_policy(self, call: Call) -> Response:
        """The S3 operation GetBucketPolicy."""
        return Response(200, [(b"content-type", b"application/json")], (await self._text(call)).encode())

    async def get_status(self, call: Call) -> Response:
        """The S3 operation GetBucketPolicyStatus."""
        is_public = "true" if compiled(await self._text(call)).is_public else "false"
        return Response(200, [CONTENT_TYPE], document("PolicyStatus", element("IsPublic", is_public)))

    async def _text(self, call: Call) -> str:
        info = await self._store.head_container(call.account, call.bucket)
        text = info.metadata.get(POLICY, "")
        if not text:
            raise S3Error("NoSuchBucketPolicy", fields=(("BucketName", call.bucket_text),))
        return text

    async def delete_policy(self, call: Call) -> Response:
        """The S3 operation DeleteBucketPolicy."""
        await change_settings(self._store, call, {POLICY: ""}, self._settle_s)
        return Response(204)

    async def put_policy(self, call: Call) -> Response:
        """PutBucketPolicy. Raises MalformedPolicy, and AccessDenied for a public one that is blocked."""
        text, policy = await self._policy_of(call)
        await self._check_principals(policy)
        info = await self._store.containers.confirmed_container(call.account, call.bucket)
        if policy.is_public and info.metadata.get(PUBLIC_ACCESS_BLOCK, "")[2:3] == "1":
            raise S3Error(
                "AccessDenied", "The bucket's public access block (BlockPublicPolicy) forbids a public bucket policy."
            )
        confirmed = call.headers.get(b"x-amz-confirm-remove-self-bucket-access", b"").lower() == b"true"
        now_s = self._store.now_us() / 1_000_000
        then = ContainerSettings(call.account, call.bucket, policy=text)
        if not confirmed and not may(call.who, Action.PUT_BUCKET_POLICY, Resource(then), now_s).allowed:
            raise S3Error(
                "InvalidRequest",
                "This policy would keep you from changing it. If that is intended, confirm it with the header "
                "x-amz-confirm-remove-self-bucket-access: true; an administrator can still change it.",
            )
        only_gives = all(statement.allows for statement in policy.statements) and not await self._ever_had_policy(call)
        await change_settings(self._store, call, {POLICY: text}, 0.0 if only_gives else self._settle_s)
        return Response(204)

    async def _ever_had_policy(self, call: Call) -> bool:
        """Whether the bucket has a policy or the record of a deleted one, which some proxy may still follow."""
        catalog = await self._store.certain_catalog(CONTAINER, container_key(call.account, call.bucket))
        return catalog is not None and POLICY.encode() in catalog.meta

    async def _policy_of(self, call: Call) -> tuple[str, Policy]:
        try:
            text = text_of(await read_body(call.body, POLICY_BYTES_MAX))
            policy = parse(text, call.bucket_text)
            if not has_format_3(self._store.cluster):
                check_readable_by_0_2(policy)
        except DocumentTooLong:
            message = f"Policies must not be longer than {POLICY_BYTES_MAX} bytes"
            raise S3Error("MalformedPolicy", message, close=True) from None
        except NotText as error:
            raise S3Error("MalformedPolicy", f"Policies must be valid UTF-8: {error}") from None
        except MalformedPolicy as error:
            raise S3Error("MalformedPolicy", f"{error}.") from None
        return text, policy

    async def _check_principals(self, policy: Policy) -> None:
        """Whether there is everybody whom a policy names. Raises MalformedPolicy."""
        users = UserStore(self._store)
        for name in sorted(policy.principals):
            if not await users.is_principal(name):
                raise S3Error("MalformedPolicy", f"Invalid principal in policy: there is no {name}.")

"""Asks a target bucket what it is, and says whether a source can be replicated to it."""

from __future__ import annotations

from proxy.migration.plain_keys import has_exact_keys
from proxy.s3.request.replicas import PROBE, REPLICA_HEADER, TargetState, unpack_state
from proxy.s3.xml import document, element
from proxy.sites.client import RemoteClient, error_of, field_of
from proxy.sites.errors import RemoteError, SiteError, TargetMissing
from proxy.store.bucket_settings.settings import ENABLED, SUSPENDED, ContainerSettings
from proxy.store.bucket_settings.site_rules import NO_ACCOUNT, Sync
from proxy.store.replica_marks import bucket_id
from ringstead_common.messages import short


async def probe(client: RemoteClient, sync: Sync | None = None) -> TargetState:
    """Ask the target for its state. Raises SiteError, also if it is not the one that a container sync expects."""
    if sync is None:
        return await _ask(client, PROBE)
    state = await _ask(client, PROBE if sync.account == NO_ACCOUNT else f"{PROBE} {sync.key_digest or '-'}")
    if not state.id and sync.account != NO_ACCOUNT:
        raise SiteError(f"the remote is an S3 server without accounts; write {NO_ACCOUNT} as the account")
    if state.id and sync.account != state.account:
        raise SiteError(
            f"the remote's keys reach that container in {short(state.account)!r}, not in {short(sync.account)!r}"
        )
    if not state.accepts_key:
        raise SiteError("the target container has another sync key, or it was removed; give both the same key")
    return state


async def _ask(client: RemoteClient, question: str) -> TargetState:
    header = REPLICA_HEADER.decode()
    reply = await client.request("HEAD", headers={header: question}, accept=(301, 400, 403, 404, 501))
    if reply.status == 404:
        raise TargetMissing(f"the remote has no bucket {client.address.bucket}; create it there")
    if header in reply.headers and (state := unpack_state(reply.headers[header])) is not None:
        return state
    if reply.status == 501 and reply.headers.get("server") == "Ringstead":
        raise SiteError("the remote runs an older Ringstead; upgrade it and run `ringstead upgrade finish` there")
    region = reply.headers.get("x-amz-bucket-region", client.address.region)
    if reply.status in (301, 400) and region != client.address.region:
        raise SiteError(f"the target is in the region {short(region)!r}; add a remote with that region and its address")
    # The refusal of a HEAD has no message, so this is asked first.
    versioning = await client.request("GET", query={"versioning": ""})
    if reply.status in (301, 403):
        raise error_of(reply)
    lock = await client.request("GET", query={"object-lock": ""}, accept=(400, 404, 501))
    lockable = lock.status == 200 and field_of(lock, "ObjectLockConfiguration", "ObjectLockEnabled") == ENABLED
    status = field_of(versioning, "VersioningConfiguration", "Status")
    return TargetState("", status, lockable, exact_keys=has_exact_keys(versioning.headers))


def check_pair(source: ContainerSettings, target: TargetState) -> None:
    """Check that the target could keep what the source has. Raises SiteError."""
    if target.id == bucket_id(source.account, source.container, source.created):
        raise SiteError("the target is this same bucket; name another")
    if target.versioning == SUSPENDED or (source.versioning and not target.versioning):
        raise SiteError("the target bucket does not keep versions; enable its versioning")
    if source.object_lock is not None and not target.lockable:
        raise SiteError("the source has object lock and the target bucket does not; enable it there")


async def create_target(client: RemoteClient, source: ContainerSettings) -> None:
    """Create the bucket with the source's versioning and object lock. Raises SiteError."""
    region, body = client.address.region, b""
    if region != "us-east-1":
        body = document("CreateBucketConfiguration", element("LocationConstraint", region))
    locked = {"x-amz-bucket-object-lock-enabled": "true"} if source.object_lock is not None else {}
    if (await client.request("PUT", headers=locked, body=body, accept=(403,))).status == 403:
        raise SiteError("the remote's keys may not create this bucket; create it there")
    if source.versioning and not locked:
        enabled = document("VersioningConfiguration", element("Status", ENABLED))
        if (await client.request("PUT", query={"versioning": ""}, body=enabled, accept=(403,))).status == 403:
            raise SiteError(
                "the target was created, but these keys may not enable its versioning; do that there and repeat"
            )


async def check_keys(client: RemoteClient) -> None:
    """Check that this is an S3 server that knows the keys.

    They need not have the right to list buckets. Raises RemoteError.
    """
    try:
        field_of(await client.request("GET"), "ListAllMyBucketsResult", "Buckets")
    except RemoteError as error:
        if error.code != "AccessDenied":
            raise

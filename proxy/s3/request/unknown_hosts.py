"""Buckets in host names whose domain the service does not know.

Problem: SDKs address a bucket as `photos.s3.example.org` unless told otherwise. Where `s3.example.org` is not among the
service's domains (setting s3_domains), the host means nothing and the path is read as bucket and key: storing the empty
object `a.txt` in `photos` creates a bucket called `a.txt`, and deleting it deletes a bucket.

Idea: most such requests make no sense by path, and fail; then the error says why. Those that would create or delete a bucket
are refused first where the host's name begins with that of an existing bucket, and a creation also where the request has
headers that only objects have. A service that is really called `photos.example.org` and has a bucket `photos` is told apart
by adding its own name to s3_domains, as the error says.

Rejected: taking the first label for a bucket whenever there is one of that name. A service at `backup.example.org` would
lose its buckets from sight the day somebody creates one called `backup`.

Invariant: requests by IP address, by a known domain, or by a name without dots are never looked at.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.settings import S3Settings
from proxy.store.bucket_names import BucketNames
from proxy.store.model import NoSuchAccount, NoSuchContainer, NoSuchObject
from proxy.store.store import ObjectStore

_LABELS_MAX = 6
"""Longer names are looked at no further: each label costs a look into the store."""
_OF_OBJECTS = (b"x-amz-checksum-", b"x-amz-copy-source", b"x-amz-meta-", b"x-amz-tagging")


def possible_buckets(host: bytes | None, suffixes: tuple[str, ...]) -> Iterator[bytes]:
    """The buckets that a host name may begin with; none where the name is the service's or an address."""
    name = (host or b"").lower()
    if name.startswith(b"["):
        return
    name = name.partition(b":")[0]
    labels = name.split(b".")
    if labels[-1].isdigit() or any(f".{name.decode('latin-1')}".endswith(f".{suffix}") for suffix in suffixes):
        return
    for count in range(1, min(len(labels), _LABELS_MAX)):
        yield b".".join(labels[:count])


class UnknownHosts:
    """Finds requests that are about a bucket in their host name."""

    def __init__(self, store: ObjectStore, registry: BucketNames, settings: S3Settings) -> None:
        self._store = store
        self._registry = registry
        self._suffixes = settings.host_suffixes

    async def check(self, call: Call) -> None:
        """Refuse a request to an unknown host whose name begins with that of a bucket. Raises InvalidRequest."""
        host = call.headers.get(b"host")
        for bucket in possible_buckets(host, self._suffixes):
            if await self._account_of(call, bucket) is not None:
                raise _unknown_host(host or b"", bucket)

    async def check_change(self, call: Call) -> None:
        """Refuse a CreateBucket or DeleteBucket that seems to be about an object in such a bucket. Raises InvalidRequest."""
        host = call.headers.get(b"host")
        for bucket in possible_buckets(host, self._suffixes):
            if call.operation == "CreateBucket" and _is_about_object(call.headers):
                raise _unknown_host(host or b"", bucket)
            account = await self._account_of(call, bucket)
            if account is None:
                continue
            # The deletion of a bucket at a host of its own name is meant so, unless the bucket has an object of that name.
            if (
                call.operation == "CreateBucket"
                or bucket != call.bucket
                or await self._has_object(account, bucket, call.bucket)
            ):
                raise _unknown_host(host or b"", bucket)

    async def _account_of(self, call: Call, bucket: bytes) -> str | None:
        """Whose the bucket is; None where there is none."""
        try:
            await self._store.ensure_container(call.account, bucket)
        except (NoSuchContainer, NoSuchAccount):
            return await self._registry.owner(bucket)
        return call.account

    async def _has_object(self, account: str, bucket: bytes, key: bytes) -> bool:
        try:
            await self._store.head_object(account, bucket, key, raw_manifest=True)
        except (NoSuchObject, NoSuchContainer, NoSuchAccount):
            return False
        return True


def _is_about_object(headers: Mapping[bytes, bytes]) -> bool:
    return any(name.startswith(_OF_OBJECTS) for name in headers)


def _unknown_host(host: bytes, bucket: bytes) -> S3Error:
    name = host.decode("latin-1").partition(":")[0]
    domain = name[len(bucket) + 1 :]
    return S3Error(
        "InvalidRequest",
        f"The host name {name} seems to hold the bucket {bucket.decode('latin-1')}, but the service does not know the "
        f'domain {domain}. Use path-style addressing, or add "{domain}" to the proxy\'s setting s3_domains. If {name} is '
        "the service itself, add that name.",
    )

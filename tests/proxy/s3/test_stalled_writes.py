"""A write that stalls while versioning is enabled does not replace the null version."""

from __future__ import annotations

import pytest

from proxy.store.replicas import quorum
from storage_node.wire.operations import SMALL_BYTES_MAX
from tests.proxy.s3.cut_site import ACCOUNT
from tests.proxy.s3.objects.test_part_safety import once_before
from tests.proxy.s3.steps import begin_upload, keep_versions
from tests.proxy.s3.test_confirmed_settings import LATER_S, VERSIONS, with_bucket

KEY = "/bucket/key"
REQUESTS = {
    "put": ("PUT", KEY, b"new"),
    "large put": ("PUT", KEY, bytes(SMALL_BYTES_MAX + 1)),
    "conditional put": ("PUT", KEY, b"new", {"if-match": "*"}),
    "copy": ("PUT", KEY, b"", {"x-amz-copy-source": "/bucket/source"}),
    "delete": ("DELETE", KEY),
    "conditional delete": ("DELETE", KEY, b"", {"if-match": "*"}),
}


async def null_version(proxy):
    return (await proxy.s3("GET", KEY, query="versionId=null")).body


def enabling(site, other):
    """What happens during a stall: PutBucketVersioning, with the time that it waits."""

    async def enable():
        await keep_versions(other.s3)
        site.elapsed_s += LATER_S

    return enable


@pytest.mark.parametrize("suspended", [False, True])
@pytest.mark.parametrize("kind", REQUESTS)
async def test_a_stalled_write_spares_the_null_version(kind, suspended):
    """It gets 503 and has stored nothing, and its retry makes a version."""
    async with with_bucket() as (site, first):
        other = await site.front()
        await first.s3("PUT", "/bucket/source", b"new")
        if suspended:
            await first.s3("PUT", "/bucket", VERSIONS.replace(b"Enabled", b"Suspended"), query="versioning")
        if "delete" in kind and not suspended:
            once_before(first.store.commits, "find_to_delete", enabling(site, other))
        else:
            once_before(first.store.leftover_segments, "before_put", enabling(site, other))
        assert (await first.s3(*REQUESTS[kind])).status == 503
        assert await null_version(other) == b"old"
        assert (await first.s3(*REQUESTS[kind])).status < 300
        assert await null_version(other) == b"old"


async def test_a_completion_that_stalls_under_its_lock_spares_the_null_version():
    """The lock lasts longer than the settings do."""
    async with with_bucket() as (site, first):
        other = await site.front()
        complete = await begin_upload(first.s3, KEY, b"new")
        uploads = first.s3.app._operations["AbortMultipartUpload"].__self__._uploads
        once_before(uploads, "pin", enabling(site, other))
        assert (await complete()).status == 503
        assert await null_version(other) == b"old"
        assert (await complete()).status == 200
        assert (await null_version(other), (await other.s3("GET", KEY)).body) == (b"old", b"new")


async def test_a_write_that_is_stamped_again_is_checked_again(monkeypatch):
    """Its first attempt is too old for the devices, and their answer comes late."""
    async with with_bucket() as (site, first):
        other, write = await site.front(ahead_s=600), quorum.write
        await other.s3("PUT", KEY, b"newer")

        async def answered_late(*arguments, **keywords):
            monkeypatch.setattr(quorum, "write", write)
            result = await write(*arguments, **keywords)
            await enabling(site, other)()
            return result

        monkeypatch.setattr(quorum, "write", answered_late)
        assert (await first.s3("PUT", KEY, b"new")).status == 503
        assert await null_version(other) == b"newer"


async def test_a_stalled_write_goes_on_under_unchanged_settings():
    """They are read again, and that is all."""
    async with with_bucket() as (site, first):

        async def wait():
            site.elapsed_s += LATER_S

        once_before(first.store.leftover_segments, "before_put", wait)
        assert (await first.s3("PUT", KEY, b"new")).status == 200
        assert first.store.cached_settings(ACCOUNT, b"bucket") is not None

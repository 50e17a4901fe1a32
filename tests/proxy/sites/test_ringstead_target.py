"""Ringstead clusters that replicate to each other."""

import pytest

from tests.support.sites import running_site


async def both_ways(here, peer, **bucket):
    await here.create(**bucket)
    await here.link(peer, delete_markers=True, deletions=True)
    await peer.link(here, delete_markers=True, deletions=True)
    await quiet(here, peer)


async def quiet(*sites):
    """Replicate in turns. Nothing may be left to send after the third round."""
    for site in sites:
        await site.replicate()  # a write that has lost to a later one fails until that one arrives
    for _ in range(3):
        for site in sites:
            await site.synced()
    assert [(await site.status()).backlog for site in sites] == [0] * len(sites)


async def test_both_sites_end_with_the_same_versions(here, peer):
    """Versions from both sides keep their ids and dates, and each is sent once."""
    await both_ways(here, peer)
    here.requests.clear()
    for number, site in enumerate((here, peer, here, peer)):
        await site.put("k", b"%d" % number)
    await quiet(here, peer)
    assert await here.ids("k") == await peer.ids("k")
    assert await here.history("k") == [b"0", b"1", b"2", b"3"]
    assert [method for method, _ in here.requests].count("PUT") == 2
    assert [await site.status_header("k") for site in (here, peer)] == ["REPLICA", "COMPLETED"]
    assert await here.differences() == await peer.differences() == []


@pytest.mark.parametrize("versions", [True, False])
async def test_changes_of_a_replica_go_back(here, peer, versions):
    """Tags and deletions follow from either side, and no echo undoes a later change."""
    await both_ways(here, peer, versions=versions)
    version = await here.put("k", b"1")
    await quiet(here, peer)
    await here.set_tags("k", {"n": "1"})
    await here.synced()
    await here.set_tags("k", {"n": "2"})
    await quiet(peer, here)
    assert await here.tags("k") == await peer.tags("k") == {"n": "2"}
    await peer.set_tags("k", {"n": "3"})
    await quiet(here, peer)
    assert await here.tags("k") == {"n": "3"}
    await peer.delete_object(Key="k", **({"VersionId": version} if versions else {}))
    await quiet(here, peer)
    assert await here.history("k") == await peer.history("k") == []


async def test_without_versions_the_later_write_wins(here, peer):
    """Whichever arrives first."""
    await both_ways(here, peer, versions=False)
    for first, second in ((here, peer), (peer, here)):
        await first.put("k", b"earlier")
        await second.put("k", b"later")
        await quiet(here, peer)
        assert await here.read("k") == await peer.read("k") == b"later"


async def test_a_hold_can_be_released_at_one_site_after_the_other(here, peer):
    """The site that still has it does not set it again."""
    await both_ways(here, peer, locks=True)
    await here.put("k", ObjectLockLegalHoldStatus="ON")
    for site in (here, peer):
        await quiet(here, peer)
        assert (await site.head_object(Key="k"))["ObjectLockLegalHoldStatus"] == "ON"
        await site.put_object_legal_hold(Key="k", LegalHold={"Status": "OFF"})
    await quiet(here, peer)
    assert [(await site.head_object(Key="k"))["ObjectLockLegalHoldStatus"] for site in (here, peer)] == ["OFF", "OFF"]


@pytest.mark.medium
async def test_replicas_travel_on_but_not_in_a_circle(here, peer):
    """A third site, or one that was built anew, gets them too."""
    async with running_site() as third:
        await here.create()
        for source, target in ((here, peer), (peer, third), (third, here)):
            await source.link(target)
        await here.put("k", b"1")
        await quiet(here, peer, third)
        await peer.set_tags("k", {"a": "b"})
        await quiet(here, peer, third)
        for site in (here, third):
            assert (await site.history("k"), await site.tags("k")) == ([b"1"], {"a": "b"})


async def test_a_copy_of_a_replica_is_an_original(here, peer):
    """CopyObject does not take the marks along, so the copy is replicated back."""
    await both_ways(here, peer)
    await here.put("k", b"1")
    await here.synced()
    await peer.copy_object(Key="copy", CopySource=f"{peer.name}/k")
    await peer.synced()
    assert await here.read("copy") == b"1"


async def test_the_targets_default_retention_applies(here, peer):
    """A copy without a retention of its own gets it, so deletions can't follow at once."""
    await here.create()
    await peer.create(locks=True)
    default = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    await peer.put_object_lock_configuration(ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": default})
    await here.link(peer, deletions=True)
    version = await here.put("k", b"1")
    await here.synced()
    await here.delete_object(Key="k", VersionId=version)
    await here.synced()
    assert await peer.history("k") == [b"1"]


async def test_a_locked_copy_cannot_become_a_dynamic_large_object(here, peer):
    """It would serve other bytes under its version id."""
    await here.create()
    await peer.create(locks=True)
    await here.link(peer)
    await here.put("k", b"1")
    await here.synced()
    await peer.put_object_legal_hold(Key="k", LegalHold={"Status": "ON"})
    await here.store.update_object(*here.place, b"k", {"dlo": f"{peer.name}/other"}, None)
    await here.replicate()
    assert "legal hold" in (await here.status()).failures[0][1].reason
    assert await peer.read("k") == b"1"

"""Faults at awkward moments, as the simulator's area `sites` makes them."""

from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from proxy.sites.differences import Compared, Finding, mark_outdated
from proxy.sites.errors import RemoteError
from proxy.store.sites.ledger import Ledger
from storage_node.wire.operations import DeleteObject, DeleteReleased, PutObject
from tests.proxy.sites.test_ringstead_target import both_ways, quiet
from tests.proxy.sites.test_work import down, linked
from tests.sim.guests import LossyLink
from tests.support.sites import running_site


@contextmanager
def on_handoffs(site):
    """Writes of objects miss their primaries. Gives the calls that deliver them there."""
    cluster, missed = site.store.cluster, []

    def loses(replica, client, operation):
        is_write = isinstance(operation, PutObject | DeleteObject | DeleteReleased)
        if lost := is_write and replica in cluster.place(operation.key).primaries:
            missed.append(partial(client.call, operation))
        return lost

    with pytest.MonkeyPatch.context() as patches:
        for replica in cluster.replicas.values():
            patches.setattr(replica, "client", LossyLink(replica.client, partial(loses, replica, replica.client)))
        yield missed


@pytest.mark.medium
@pytest.mark.parametrize(("versions", "after"), [(True, [b"1", b"2"]), (False, [b"2"])])
async def test_changes_on_handoffs_follow_without_a_comparison(peer, versions, after):
    """A PUT and a DELETE that the daemon can't see yet are kept until the primaries have them."""
    async with running_site(devices=6) as here:
        await linked(here, peer, versions=versions, deletions=True)
        await here.put("written", b"1")
        version = await here.put("deleted", b"1")
        await here.synced()
        with on_handoffs(here) as missed:
            await here.put("written", b"2")
            await here.delete_object(Key="deleted", **({"VersionId": version} if versions else {}))
        with patch("proxy.store.replicas.cluster.Placement.handoffs", lambda _: iter(())):
            for _ in range(2):
                await here.replicate()
        for deliver in missed:
            await deliver()
        await here.synced()
        assert (await peer.history("written"), await peer.history("deleted")) == (after, [])


async def lose_an_answer(site):
    """The next write arrives, and an outage begins before its answer."""

    async def lose(send, method, target):
        reply = await send()
        if method in ("PUT", "DELETE"):
            site.around = down
            raise RemoteError("the remote has closed the connection")
        return reply

    with patch.object(site, "around", lose):
        assert await site.replicate() == "the remote does not answer"


async def test_a_marker_is_removed_though_its_answer_was_lost(here, peer):
    """The ledger has no row of it, and the object comes back at the target all the same."""
    await linked(here, peer, delete_markers=True)
    await here.put("k", b"1")
    await here.synced()
    marker = (await here.delete_object(Key="k"))["VersionId"]
    await lose_an_answer(here)
    await here.delete_object(Key="k", VersionId=marker)
    await here.synced()
    assert await peer.history("k") == [b"1"]


async def as_plain(send, method, target):
    reply = await send()
    reply.headers.pop("x-amz-ringstead-replica", None)
    return reply


async def test_a_stalled_marker_does_not_cover_a_later_version(here, peer):
    """A plain server with conditional deletions refuses it after its retry and the next version."""
    stalled = []

    async def stall(send, method, target):
        if method == "DELETE" and not stalled:
            stalled.append(send)
            raise RemoteError("the remote does not answer")
        return await as_plain(send, method, target)

    here.around = stall
    await linked(here, peer, delete_markers=True)
    await here.put("k", b"1")
    await here.delete_object(Key="k")
    await here.put("k", b"2")
    await here.synced()
    await stalled[0]()
    await stalled[0].func.__self__.aclose()
    assert await peer.history("k") == [b"1", None, b"2"]


async def test_no_echo_of_a_lock_undoes_new_tags(here, peer):
    """A replica is locked and then tagged. The origin takes the lock, and its old tags do not come back."""
    await both_ways(here, peer, locks=True)
    await here.put("k", Tagging="n=1")
    await quiet(here, peer)
    await peer.put_object_legal_hold(Key="k", LegalHold={"Status": "ON"})
    await peer.synced()
    await peer.set_tags("k", {"n": "2"})
    await quiet(here, peer)
    assert await here.tags("k") == await peer.tags("k") == {"n": "2"}


async def test_no_repeated_upload_undoes_new_tags(here, peer):
    """A replica is tagged before its origin has heard that it arrived. Only a repair replaces those tags."""
    await linked(here, peer)
    await here.put("k", Tagging="n=1")
    await lose_an_answer(here)
    await peer.set_tags("k", {"n": "2"})
    await here.synced()
    assert await peer.tags("k") == {"n": "2"}
    ledger = Ledger(here.store.containers, (await here.status()).link.id)
    await mark_outdated(ledger, Compared(b"k", (await here.ids("k"))[0][0], Finding.TAGS))
    await here.synced(compare=True)
    assert await peer.tags("k") == {"n": "1"}


async def test_new_tags_go_back_to_a_null_version(here, peer):
    """Its replica has an id, which the origin does not know."""
    await here.create(versions=False)
    await here.put("k", b"1")
    await here.keep_versions()
    await here.link(peer)
    await peer.link(here)
    await quiet(here, peer)
    await peer.set_tags("k", {"n": "2"})
    await quiet(here, peer)
    assert await here.tags("k") == {"n": "2"}

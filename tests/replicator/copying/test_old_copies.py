"""Directories of devices that are put back to an older state bring nothing back that was deleted for good."""

from __future__ import annotations

import shutil

import pytest
import trio

from replicator.copying.old_copies import Judgement, judge
from replicator.daemons.reclaimer import Reclaimer, ReclaimSettings
from storage_node.wire.operations import DeleteCatalog, DeleteObject, PutCatalog, PutObject, PutRow
from storage_node.wire.remembered import is_old_copy
from tests.replicator.fleet import CONTAINER, NOW_US, Fleet, at, fleet_of

BOX, GONE_BOX = b"/a/box", b"/a/gone"
KEYS = [b"/a/box/%d" % number for number in range(30)]
KEPT = KEYS[::5]


def store(fleet: Fleet) -> None:
    """Two containers and their objects, on all that should have them."""
    for key in (BOX, GONE_BOX):
        for number in fleet.primaries(key):
            fleet.apply(number, PutCatalog(CONTAINER, fleet.hash(key), key, at(1), {b"acl": (b"old", at(1))}))
    for key in KEYS:
        for number in fleet.primaries(key):
            fleet.apply(number, PutObject(fleet.hash(key), key, at(2), b"", b"data " + key))
        for number in fleet.primaries(BOX):
            fleet.apply(number, PutRow(CONTAINER, fleet.hash(BOX), key[7:], at(2), at(2), False, 1, 9, b""))


def delete(fleet: Fleet) -> None:
    """Most objects with their rows, and one container."""
    for key in set(KEYS).difference(KEPT):
        for number in fleet.primaries(key):
            fleet.apply(number, DeleteObject(fleet.hash(key), key, at(3)))
        for number in fleet.primaries(BOX):
            fleet.apply(number, PutRow(CONTAINER, fleet.hash(BOX), key[7:], at(3), 0, True, 0, 0, b""))
    for number in fleet.primaries(GONE_BOX):
        fleet.apply(number, DeleteCatalog(CONTAINER, fleet.hash(GONE_BOX), GONE_BOX, at(3)))


async def back_up(fleet: Fleet, *numbers: int) -> None:
    """Copy the directories of devices."""
    for number in numbers:
        await fleet.stop(number)
        path = fleet.served[number].path
        shutil.copytree(path, path.with_suffix(".backup"))
        await fleet.start(number)


async def put_back(fleet: Fleet, *numbers: int) -> None:
    """Replace the directories of devices by their copies."""
    await fleet.stop(*numbers)
    for number in numbers:
        path = fleet.served[number].path
        shutil.rmtree(path)
        path.with_suffix(".backup").rename(path)
    await fleet.start(*numbers)
    with trio.fail_after(10):  # the progress check ends one round trip after the connection is made
        while not all(fleet.peers.by_id[number].client.checked for number in numbers):
            await trio.lowlevel.checkpoint()


async def until_filled(fleet: Fleet) -> None:
    """Round after round."""
    with trio.fail_after(100):
        while any(fleet.device(number).filling for number in fleet.served):
            await fleet.replicator.run_round()
            await trio.sleep(0.05)


def held(fleet: Fleet) -> tuple[set[bytes], set[bytes], bool]:
    """Objects, rows, and whether the deleted container is there, on any device."""
    objects = {key for key in KEYS for number in fleet.served if fleet.entry(number, key) is not None}
    rows = {row.name for number in fleet.served for row in fleet.rows(number, BOX)}
    return objects, rows, any(fleet.catalog(number, GONE_BOX) is not None for number in fleet.served)


@pytest.mark.slow
@pytest.mark.parametrize("numbers", [(0,), (0, 1), (0, 1, 3, 4)])
async def test_what_was_deleted_stays_deleted(numbers: tuple[int, ...]) -> None:
    """With one device put back, with two, and with all devices of two of the three zones."""
    async with fleet_of() as fleet:
        store(fleet)
        await fleet.settle()
        await back_up(fleet, *numbers)
        delete(fleet)
        await fleet.settle()
        reclaimer = Reclaimer(fleet.peers, ReclaimSettings(age_s=0.0), now_us=lambda: NOW_US)
        await reclaimer.run_pass()
        kept = set(KEPT), {key[7:] for key in KEPT}, False
        assert held(fleet) == kept
        await fleet.settle()

        await put_back(fleet, *numbers)
        assert all(is_old_copy(fleet.device(number).filling) for number in numbers)
        await until_filled(fleet)
        assert held(fleet) == kept
        fleet.check()


@pytest.mark.slow
async def test_a_whole_cluster_put_back_has_what_its_backup_has() -> None:
    """Nobody is left who could say that it was deleted: everything is there, and every device counts again."""
    async with fleet_of(3) as fleet:
        store(fleet)
        await fleet.settle()
        await back_up(fleet, *fleet.served)
        delete(fleet)
        await Reclaimer(fleet.peers, ReclaimSettings(age_s=0.0), now_us=lambda: NOW_US).run_pass()
        await put_back(fleet, *fleet.served)
        assert all(is_old_copy(fleet.device(number).filling) for number in fleet.served)
        await until_filled(fleet)
        assert held(fleet) == (set(KEYS), {key[7:] for key in KEYS}, True)
        fleet.check()


@pytest.mark.parametrize(
    ("answered", "complete", "settled_since", "expected"),
    [
        ((0, 1, 2), (1, 2), False, Judgement.GONE),
        ((0, 1), (1,), True, Judgement.GONE),
        ((0, 1), (1,), False, Judgement.WAIT),
        ((0, 1, 2), (1,), False, Judgement.NEWS),
        ((0, 1, 2), (), True, Judgement.NEWS),
        ((0, 1, 2, 5), (5,), True, Judgement.NEWS),
    ],
)
def test_nothing_is_judged_gone_on_silence(
    answered: tuple[int, ...], complete: tuple[int, ...], settled_since: bool, expected: Judgement
) -> None:
    """Device 0 is an old copy; what only it holds goes where others would have it, and not because they do not answer."""
    assert judge([(0, 1, 2)], answered, complete, settled_since=settled_since) is expected

"""The verdict on a silent host, and what real disk services say for it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from scheduler.drivers.hypervisor import NextSr, TryAgain
from scheduler.libvirt.calls.ring import (
    RING_SR,
    UNLISTED,
    CreateRingDisk,
    FindRingDisk,
    ListRingDisks,
    ListSilentHosts,
    RingConfig,
    SilentHosts,
    Store,
)
from scheduler.libvirt.controller.losses import STOPPED_S_MAX, Evidence, judge
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.witness import count_zones
from tests.scheduler.libvirt.ring_disks.services import services


def said(zone: int, silent_s: float | None, *, is_heard: bool = False, is_stopped: bool = False):
    report = SilentHosts(3, ("x",) * is_heard, {} if silent_s is None else {"x": silent_s}, ("x",) * is_stopped)
    return SimpleNamespace(name=f"h{zone}", zone=(1, zone)), report


@pytest.mark.parametrize(
    ("reports", "machine_silent_s", "obstacle"),
    [
        ([said(1, 15), said(2, 99)], 0, ""),
        ([said(1, 14), said(2, 99)], 0, "14 of 15 s"),
        ([said(1, 99), said(2, 99), said(2, 1)], 0, ""),
        ([], 0, "too few"),
        ([said(1, 99), said(1, 99), said(2, None)], 0, "too few"),
        ([said(1, 99), said(2, 99), said(3, None, is_heard=True)], 0, "h3 still hears"),
        ([said(1, 99), said(2, 99, is_stopped=True)], 14, "stopped in order"),
        ([said(1, 99), said(2, 99, is_stopped=True)], 15, ""),
        ([said(1, STOPPED_S_MAX), said(2, STOPPED_S_MAX, is_stopped=True)], 0, ""),
    ],
)
def test_a_host_is_lost_when_most_zones_have_long_not_heard_it(reports, machine_silent_s, obstacle):
    """One host that hears it, or knows of an orderly stop, outweighs the others."""
    found = judge(Evidence("x", reports, machine_silent_s), 15).obstacle
    assert obstacle in found if obstacle else not found


@pytest.mark.slow
async def test_an_orderly_stop_is_remembered_until_the_host_is_heard_again(tmp_path):
    """Also by a service that restarts meanwhile."""
    async with services(tmp_path) as (a, b, _):
        await a.stop()
        assert (await b.call(ListSilentHosts())).stopped == ("a",)
        await b.stop()
        await b.start()
        await b.service.node.refresh(silent_too=True)
        report = await b.call(ListSilentHosts())
        assert (report.stopped, [*report.silent_s], report.heard) == (("a",), ["a"], ("b", "c"))
        await a.start()
        await b.service.node.refresh(silent_too=True)
        assert await b.call(ListSilentHosts()) == SilentHosts(3, ("b", "a", "c"), {}, ())


@pytest.mark.parametrize(("heard", "counted"), [("ab", (3, True)), ("a", (3, False)), ("ad", (4, False))])
def test_a_zone_without_a_store_counts_only_while_it_is_heard(heard, counted):
    """Two hosts that died long ago don't keep a third one from being lost."""
    a, b, c, d, e = (Store(name, name, name, (1, zone), "") for zone, name in enumerate("abcde"))
    assert count_zones(RingConfig((a, b, c), watched=(d, e)), set(heard)) == counted


@pytest.mark.slow
async def test_disks_are_listed_and_made_while_two_zones_have_a_silent_store(tmp_path):
    """A missing disk is not called deleted, and only an id that the controller calls new can be used."""
    async with services(tmp_path, "abcd") as (a, b, _, d):
        await b.create()
        await a.stop()
        await d.stop()
        listed = await b.call(ListRingDisks())
        assert (bool(listed.problem), listed.is_usable, len(listed.disks)) == (True, True, 1)
        new = Disk("new", "owner", "uuid", RING_SR, "new", 1 << 20, copies=("sr-a", "sr-b", "sr-c"))
        for call in (FindRingDisk("new"), CreateRingDisk(new)):
            with pytest.raises(NextSr) as refusal:
                await b.call(call)
            assert refusal.value.code == UNLISTED
        await b.call(CreateRingDisk(new, is_new=True))
        assert (await b.find("new")).epoch == 1
        with pytest.raises(TryAgain, match="already"):
            await b.call(CreateRingDisk(new, is_new=True))

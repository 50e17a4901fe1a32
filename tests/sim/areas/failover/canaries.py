"""Bugs that the area must find."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import patch

import trio

from scheduler.libvirt.agent.servers import takeover as agent
from scheduler.libvirt.calls.disks import MakeDisk
from scheduler.libvirt.controller import losses, stalled, takeover
from scheduler.libvirt.controller.verbs import ring as ring_verbs
from scheduler.libvirt.controller.verbs import volumes
from scheduler.libvirt.model import SrReport
from scheduler.libvirt.ring_disks.witness import Witness
from scheduler.lifecycle.actions import failover as actions
from scheduler.lifecycle.failover import plan
from scheduler.pools.safety import pool
from tests.sim.area import Canary
from tests.sim.areas.failover.run import AWAY, EMPTY, TWO_ZONES

_update, _judge = Witness.update, losses.judge
_outlook, _watched_hosts, _judge_copies = losses.outlook, ring_verbs.watched_hosts, pool.judge


def _bug(name: str, seed: int, episode: str, owner: object, attribute: str, wrong: object, **focus: object) -> Canary:
    replaced = partial(patch.object, owner, attribute, wrong)
    return Canary(
        name, (seed,), replaced=replaced, kinds=(episode,), focus={"more zones": focus.pop("zones", ()), **focus}
    )


def _count_on(witness: Witness, *arguments) -> None:
    witness.hears_most = True
    _update(witness, *arguments)


def _trust_the_stop(evidence: losses.Evidence, after_s: float):
    return _judge(replace(evidence, machine_silent_s=0.0), after_s)


def _watch_only_holders(view, stores, members):
    holders = {disk.holder for disk in view.copies}
    return tuple(each for each in _watched_hosts(view, stores, members) if each.host in holders)


def _never_new(*arguments, **fields) -> MakeDisk:
    return replace(MakeDisk(*arguments, **fields), is_new=False)


def _without(**fields: object):
    """Return an outlook that overlooks something."""
    return lambda *arguments: replace(_outlook(*arguments), **fields)


def _count_absent_copies(copies, **options):
    return _judge_copies(copies and [replace(copy, state="current") for copy in copies], **options)


def _nothing(*_: object):
    return trio.sleep(0)


STALL = "guests stall for good"
STOP, SECOND = "services are stopped in order", "the target is lost too"
CANARIES = (
    _bug("silence counts while the witness is cut off", 2, "all hosts are cut off", Witness, "update", _count_on),
    _bug("an orderly stop counts as a failure", 1, STOP, losses.Evidence, "was_stopped", False),
    _bug("a stop that nobody could hear counts as a failure", 4, STOP, Witness, "stop", lambda *_: None),
    _bug("an orderly stop excuses a dead machine", 1, STOP, losses, "judge", _trust_the_stop),
    _bug("a late takeover is obeyed", 1, "a takeover is served late", agent, "_require_silence", _nothing),
    _bug("a lost target keeps the disks", 3, SECOND, takeover, "lost_holders", lambda *_: set()),
    _bug("room ignores the start order", 1, "room is short", plan, "rank", lambda _: (False, 0)),
    _bug("starts ignore the start order", 4, "a host is lost", actions, "TURN_S_MAX", 0.0),
    _bug("only holders of disks are watched", 2, EMPTY, ring_verbs, "watched_hosts", _watch_only_holders, zones=(3, 3)),
    _bug(
        "an incomplete list stops all failover",
        1,
        TWO_ZONES,
        SrReport,
        "serves",
        property(lambda sr: not sr.problem),
        zones=(4, 5),
    ),
    _bug("an incomplete list stops all creation", 1, TWO_ZONES, volumes, "MakeDisk", _never_new, zones=(4, 5)),
    _bug(
        "the forecast needs no witnesses",
        1,
        AWAY,
        takeover,
        "outlook",
        _without(obstacle=""),
        zones=(4,),
        further="the same host",
    ),
    _bug(
        "the forecast trusts release 0.4",
        1,
        AWAY,
        takeover,
        "outlook",
        _without(unfit=frozenset()),
        zones=(1, 2, 3),
        further="old hosts",
    ),
    _bug("the forecast counts copies that are away", 1, AWAY, plan, "_survives", lambda *_: True, further=""),
    _bug("a copy that is away counts as safe", 1, AWAY, pool, "judge", _count_absent_copies, further=""),
    _bug("stalled guests stay", 1, STALL, stalled, "is_stalled", lambda *_: False),
    _bug(
        "stalled guests leave at once",
        1,
        "guests stall for a while",
        stalled,
        "GRACE_S",
        0.0,
        stall="loses its ring network",
    ),
    _bug("a stopped service excuses no stall", 1, "a disk service is stopped in order", stalled, "STOPPED_S_MAX", 0.0),
    _bug(
        "a stall counts while all hosts stall",
        1,
        "the ring's network fails everywhere",
        stalled,
        "reaches_disks",
        lambda *_: True,
    ),
    _bug("a resumed guest is taken over", 1, "guests resume before their takeover", agent, "_require_stall", _nothing),
)

"""Bugs that the area must find."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import patch

import trio

from scheduler.libvirt.agent.servers import takeover as agent
from scheduler.libvirt.controller import losses, takeover
from scheduler.libvirt.ring_disks.witness import Witness
from scheduler.lifecycle.actions import failover as actions
from scheduler.lifecycle.failover import plan
from tests.sim.area import Canary

_update, _judge = Witness.update, losses.judge


def _bug(name: str, seed: int, episode: str, owner: object, attribute: str, wrong: object) -> Canary:
    replaced = partial(patch.object, owner, attribute, wrong)
    return Canary(name, (seed,), replaced=replaced, kinds=(episode,), focus={"more zones": ()})


def _count_on(witness: Witness, *arguments) -> None:
    witness.hears_most = True
    _update(witness, *arguments)


def _trust_the_stop(evidence: losses.Evidence, after_s: float):
    return _judge(replace(evidence, machine_silent_s=0.0), after_s)


STOP, SECOND = "services are stopped in order", "the target is lost too"
CANARIES = (
    _bug("silence counts while the witness is cut off", 2, "all hosts are cut off", Witness, "update", _count_on),
    _bug("an orderly stop counts as a failure", 1, STOP, losses.Evidence, "was_stopped", False),
    _bug("a stop that nobody could hear counts as a failure", 4, STOP, Witness, "stop", lambda *_: None),
    _bug("an orderly stop excuses a dead machine", 1, STOP, losses, "judge", _trust_the_stop),
    _bug(
        "a late takeover is obeyed", 1, "a takeover is served late", agent, "_require_silence", lambda *_: trio.sleep(0)
    ),
    _bug("a lost target keeps the disks", 3, SECOND, takeover, "lost_holders", lambda *_: set()),
    _bug("room ignores the start order", 1, "room is short", plan, "rank", lambda _: (False, 0)),
    _bug("starts ignore the start order", 4, "a host is lost", actions, "TURN_S_MAX", 0.0),
)

"""One bug for each invariant."""

from __future__ import annotations

import uuid
from functools import partial
from unittest.mock import patch

from scheduler.leases import attempts, lease
from scheduler.records import store
from scheduler.service.service import CloudService
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.engine import removal, run, runner
from scheduler.stacks.hot.schema import Unknown
from scheduler.stacks.state import Node
from scheduler.stacks.types.compute.volumes import Volume
from scheduler.stacks.types.network import ports
from tests.sim.area import Canary
from tests.sim.areas.stacks.cloud import OPERATOR
from tests.sim.areas.stacks.designs import KNOBS
from tests.sim.areas.stacks.run import DEADLY_STACK, FAILOVER, RESTORE, REVOCATION

resource_types()  # a module that is first imported under a canary's patch would keep the bug

SMALL = {
    "server": None,
    "volume": None,
    "retained": False,
    "floating": False,
    "members": 0,
    "scaling": 0,
    "broken": False,
}


def _canary(name: str, seed: int, bug: tuple, kinds: tuple[str, ...] = (), **knobs: object) -> Canary:
    """`bug` is for `patch.object`. Without `kinds` all operations are quiet."""
    focus = {"knobs": SMALL | knobs, "disturbed": bool(kinds)}
    return Canary(name, (seed,), replaced=partial(patch.object, *bug), kinds=kinds, focus=focus)


async def _nothing(*_: object) -> str:
    return ""


def _under_new_id(cloud, _, *more, new_port=ports.new_port):
    return new_port(cloud, str(uuid.uuid4()), *more)


async def _as_operator(service: CloudService, stack, guard):
    return partial(service.ask, OPERATOR, guard=guard)


def _unredacted(node, error, redact):
    return _unredacted(node, error.__context__, redact) if error.__context__ else str(error)


def _only_own(kind, connection, key, taker, *times, own_too=False, take=lease.LeaseKind.take):
    is_own = kind is not lease.STACK or store.get(connection, kind.record, key).leased_by in ("", taker)
    return is_own and take(kind, connection, key, taker, *times, own_too=own_too)


async def _dooming(running, member):
    running.doomed |= {each.id for each in running.tree.deleted_with(member)}


def _only_known(kind, old, new, changed):
    return {key for key in changed & {"network", "mac_address"} if not isinstance(new[key], Unknown)}


CANARIES = (
    _canary("a port is created under an id that no row has", 1, (ports, "new_port", _under_new_id)),
    _canary(
        "a replaced port keeps its address",
        1,
        (ports.Port, "release", _nothing),
        filtered=False,
        address=50,
        mac=KNOBS["mac"],
    ),
    _canary(
        "a retained volume is deleted",
        1,
        (Node, "is_own", property(lambda node: node.state.phase != "new" and not node.state.external_id)),
        retained=True,
    ),
    _canary("a volume's data needs no consent", 1, (Volume, "data_at_risk", _nothing), volume=("empty", "debian")),
    _canary(
        "a shrinking group deletes its members' volumes",
        1,
        (removal, "keep_data", _dooming),
        scaling=1,
        **{"scaled type": "kept.yaml", "desired": None},
    ),
    _canary("errors are not redacted", 1, (run, "_redacted_text", _unredacted), broken=True),
    _canary(
        "a plan takes unknown values as harmless",
        1,
        (ports.Port, "replacing", _only_known),
        mac=None,
        filtered=(True, False),
    ),
    _canary("a stack keeps its rights", 1, (CloudService, "_log_in", _as_operator), (REVOCATION,), server="one"),
    _canary(
        "a restored stack goes on",
        3,
        (runner.Engine, "_restore_cause", lambda *_: ""),
        (RESTORE,),
        volume="empty",
        attached=True,
        server="one",
    ),
    _canary(
        "a lease is never taken over",
        1,
        (lease.LeaseKind, "take", _only_own),
        (FAILOVER,),
    ),
    _canary("a deadly stack is never held", 1, (attempts.Attempt, "must_be_held", False), (DEADLY_STACK,)),
)

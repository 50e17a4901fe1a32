"""Bugs for the area `operator` to find. Each reverts one fix."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from proxy.sites.key_sync import KeySync
from proxy.sites.plain_target import PlainTarget
from proxy.sites.ringstead_target import RingsteadTarget
from proxy.store.replicas.cluster import Cluster
from ring.layouts import Layout
from ringstead.rings.move_rules import Start
from ringstead.settings import isolation
from ringstead.settings.known_devices import KnownDevices
from storage_node.device.writes import decide
from storage_node.device.writes.batch import ROOM_FOR_ALL
from tests.sim.area import MILD, Canary


def _full_devices_take_only_tombstones() -> AbstractContextManager[object]:
    def all_room(*_: Any, **_options: Any) -> int:
        return ROOM_FOR_ALL

    return patch.multiple(decide, room_for_object=all_room, room_for_row=all_room, room_for_catalog=all_room)


def _after_the_move(rings: Any, *_: Any) -> Start:
    return Start.STEP if len(rings) == 1 else Start.LATER


@contextmanager
def _any_drain_starts_and_others_wait() -> Iterator[None]:
    with (
        patch("ringstead.node.approval.refusal", return_value=""),
        patch("ringstead.node.planning.start_of", _after_the_move),
    ):
        yield


@contextmanager
def _a_copy_runs(daemon: str) -> Iterator[None]:
    with (
        patch.object(Cluster, "is_copy", property(lambda _: False, lambda *_: None), create=True),
        patch.object(isolation, "DAEMONS_IN_COPY", {*isolation.DAEMONS_IN_COPY, daemon}),
    ):
        yield


def _canary(name: str, seed: int, replaced: Any, episode: str, **focus: Any) -> Canary:
    """One episode on three machines, with little patience."""
    usual = {"machines": 3, "episodes": [episode], "patience_s": 100.0}
    return Canary(name, (seed,), replaced=replaced, kinds=MILD, focus=usual | focus)


CANARIES = (
    _canary(
        "an empty mount point becomes a new device",
        1,
        partial(patch.object, KnownDevices, "__contains__", lambda *_: False),
        "unmount",
        machines=5,
        unmounted="a partition",
        creates_devices=True,
    ),
    _canary("full devices take only tombstones", 1, _full_devices_take_only_tombstones, "fill", adds_when_full=False),
    _canary(
        "a drain waits for a disk that waits for the drain",
        1,
        _any_drain_starts_and_others_wait,
        "drain",
        machines=4,
        layout=Layout(2, 2),
        topology_file=False,
        after_a_drain="add",
    ),
    _canary(
        "a move can't be undone",
        1,
        partial(patch, "ringstead.rings.change.start_of", _after_the_move),
        "drain",
        machines=4,
        layout=Layout(2, 1),
        topology_file=True,
        after_a_drain="undo",
    ),
    _canary(
        "a ring gets fewer replicas than a policy needs",
        1,
        partial(patch, "ringstead.rings.change.refusal", return_value=""),
        "replicas",
        layout=Layout(1, 2),
        replicas=2,
    ),
    _canary("a copy obeys lifecycle rules", 1, partial(_a_copy_runs, "lifecycle"), "copy"),
    _canary("a copy replicates to the second site", 1, partial(_a_copy_runs, "mirror"), "copy"),
    _canary(
        "a version counts as present where it came from",
        1,
        partial(patch.object, KeySync, "_find_lost", AsyncMock()),
        "reverse",
    ),
    _canary(
        "a repair sends nothing back",
        1,
        partial(patch.object, RingsteadTarget, "ask_permit", AsyncMock(return_value=0)),
        "reverse",
    ),
    _canary(
        "a key with a leading slash is sent to a plain server",
        1,
        partial(patch.object, PlainTarget, "key_obstacle", lambda *_: ""),
        "policy",
        plain_target=True,
    ),
)

"""The bugs that the area must find."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from unittest.mock import patch

from proxy.store.encryption.masters import Masters
from ringstead.node.keys import rotation
from ringstead.node.keys.keeper import KeyKeeper
from ringstead.node.keys.knowledge import Knowledge
from ringstead.settings.key_generations import Generation
from ringstead.settings.node_list import Entry
from tests.sim.area import Canary

Bug = AbstractContextManager[object]


def _without_majority() -> Bug:
    return patch.object(rotation, "has_majority", lambda known, others: True)


def _forgetting_who_knows() -> Bug:
    return patch.object(Knowledge, "who_knows", lambda known, generations, only_revoked=False: [])


def _taking_the_others_entry() -> Bug:
    def merged(own: Entry, other: Entry) -> Entry:
        return other if other.serial >= own.serial else own

    return patch.object(Entry, "merged", merged)


def _taking_the_others_end() -> Bug:
    real = Generation.merged

    def merged(own: Generation, other: Generation) -> Generation:
        return replace(real(own, other), has_ended_earlier=other.has_ended_earlier)

    return patch.object(Generation, "merged", merged)


def _keeping_secrets() -> Bug:
    return patch.object(Masters, "is_exposed", lambda masters, secret: False)


def _closing_early() -> Bug:
    def closed(keeper: KeyKeeper, known: Knowledge) -> Knowledge:
        return known.with_nodes(known.nodes.closed()) if len(known.nodes.certificates) > 1 else known

    return patch.object(KeyKeeper, "_closed_if_complete", closed)


_THEFTS = ("theft", "break-in", "cut")
_CUTS = ("cut", "crash", "finish")
CANARIES = (
    Canary("a key seals before a majority has it", (3,), replaced=_without_majority, kinds=_CUTS),
    Canary("nobody asks who knows a key", (3,), replaced=_forgetting_who_knows, kinds=_THEFTS),
    Canary("an old list undoes a revocation", (1,), replaced=_taking_the_others_entry, kinds=_THEFTS),
    Canary("an old copy revives an ended key", (2,), replaced=_taking_the_others_end, kinds=_CUTS),
    Canary("the keyring keeps its secrets", (1,), replaced=_keeping_secrets, kinds=_THEFTS),
    Canary(
        "an agent closes the list without a member",
        (2,),
        replaced=_closing_early,
        kinds=_CUTS,
        focus={"is_upgraded": True},
    ),
)

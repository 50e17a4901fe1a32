"""Replication between sites: the real daemon on every machine, and a target of either kind behind a bad network.

Invariants:
- After healing every acknowledged live version is at the target, with its bytes, tags and locks, in order, and the newest is
  current. The queue alone does that. Where comparisons run, it holds for unacknowledged versions too.
- COMPLETED is shown only for what has reached the target, and no lifecycle rule deletes a version before that.
- A copy is deleted only under a rule, and after a deletion of that write. Such a deletion does follow.
- No lock weakens at the other site, and no echo undoes a change of tags.
- A Ringstead target has no version twice.
- The traffic ends and the backlog empties. A key keeps failing only if a client of the target has deleted its copy,
  or until a comparison finds an unacknowledged write there.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

from proxy.sites.upload import Stored, Uploader
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import Metadata, ObjectInfo, Provenance
from proxy.store.sites.ledger import COMPLETED
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.sites_workload import COMPARISON_S, RULES, Replicating
from tests.sim.shape import Shape


def _shape(shape: Shape, random: Random) -> Shape:
    return replace(
        small(shape, random),
        daemons=("mirror", "lifecycle", "auditor"),
        day_s=6.0,
        round_s=10.0,
        skew_max_s=random.choice((0.5, 20.0)),
        comparison_s=random.choice((COMPARISON_S, Shape.comparison_s, Shape.comparison_s)),
    )


# ---------------------------------------------------------------------------------------------------------------- canaries

_upload = Uploader.upload


async def _upload_unconditionally(self: Uploader, *arguments: Any) -> Stored:
    return await _upload(self, *arguments[:-1], {})


def _as_news(info: ObjectInfo) -> Provenance:
    return Provenance(info.meta_timestamp)


def _mirrored_locks(present: Metadata, wanted: Metadata, now_us: int) -> dict[str, str]:
    return {LEGAL_HOLD: "OFF", **wanted}


_CHEAP = {
    "machines": 3,
    "comparison_s": Shape.comparison_s,
    "versioned": True,
    "lifecycle": False,
    "troubles": (),
    "existing objects": 0,
    "interruptions": 0.0,
}
_canary = partial(Canary, kinds=MILD)

AREA = Area(
    Replicating,
    busy_s=24.0,
    fault_intervals_s=(4.0, 12.0),
    shape=_shape,
    canaries=(
        _canary(
            "what waits is shown as COMPLETED",
            (1,),
            replaced=partial(patch, "proxy.store.sites.ledger.PENDING", COMPLETED),
            focus=_CHEAP | {"target": "one way", "troubles": ("an outage",)},
        ),
        _canary(
            "permanent deletions follow without their rule",
            (1,),
            replaced=partial(patch.object, Link, "deletion_rule", lambda *_: RULES["all"]),
            focus=_CHEAP | {"target": "plain", "deletions": "markers", "locks": False},
        ),
        _canary(
            "an update without a legal hold releases it",
            (25,),
            replaced=partial(patch, "proxy.s3.objects.replicas.stronger_locks", _mirrored_locks),
            focus=_CHEAP | {"target": "one way", "locks": True, "keys": 5},
        ),
        _canary(
            "a change is sent back to where it came from",
            (1,),
            replaced=partial(patch, "proxy.sites.ringstead_target.description_provenance", _as_news),
            focus=_CHEAP | {"target": "both ways", "keys": 1},
            heal_s=70.0,
        ),
        _canary(
            "uploads to a plain server have no condition",
            (1,),
            replaced=partial(patch.object, Uploader, "upload", _upload_unconditionally),
            focus=_CHEAP
            | {"target": "plain", "deletions": "none", "keys": 5, "locks": False, "troubles": ("a late request",)},
            heal_s=70.0,
        ),
    ),
)

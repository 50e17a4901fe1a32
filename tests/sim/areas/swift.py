"""Swift's own features through its real application: versions, archives, symbolic links, manifests and expiry.

A seed draws one subject. Each has its clients and its invariants in a module of its own.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from random import Random
from unittest.mock import AsyncMock, patch

from proxy.store.model import Conditions
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.swift_archives import Archives
from tests.sim.areas.swift_clients import SwiftClients
from tests.sim.areas.swift_expiry import Expiries
from tests.sim.areas.swift_links import Links
from tests.sim.areas.swift_manifests import Manifests
from tests.sim.areas.swift_suspension import Suspension
from tests.sim.areas.swift_versions import Versions
from tests.sim.cluster import SimCluster
from tests.sim.shape import Shape

SUBJECTS = {
    "versions": Versions,
    "suspension": Suspension,
    "archives": Archives,
    "links": Links,
    "manifests": Manifests,
    "expiry": Expiries,
}


def _workload(cluster: SimCluster, random: Random) -> SwiftClients:
    return SUBJECTS[cluster.world.choice("subject", random.choice(sorted(SUBJECTS)))](cluster, random)


def _shape(shape: Shape, random: Random) -> Shape:
    return replace(
        small(shape, random),
        daemons=("auditor", "expirer"),
        expirer_s=random.choice((2.0, 10.0)),
        expired_s=random.choice((0.0, 0.0, 4.0)),
        skew_max_s=random.choice((0.5, 20.0)),
    )


AREA = Area(
    _workload,
    busy_s=15.0,
    fault_intervals_s=(3.0, 10.0),
    shape=_shape,
    canaries=(
        Canary(
            "a PUT replaces what it has not archived",
            (1,),
            replaced=partial(patch, "proxy.store.writes.archives._exactly", lambda _: Conditions(archived=True)),
            kinds=MILD,
            focus={"subject": "archives", "mode": "history", "split": False},
        ),
        Canary(
            "deleting a version uncovers an older one",
            (1,),
            replaced=partial(patch, "proxy.swift.versions.deleting._would_uncover", AsyncMock(return_value=False)),
            kinds=MILD,
            focus={"subject": "versions", "split": False, "share interrupted": 0.0},
        ),
        Canary(
            "a write without versioning replaces a covered null version",
            (1,),
            replaced=partial(patch, "proxy.swift.versions.objects.keep_covered_null", AsyncMock()),
            kinds=MILD,
            focus={"subject": "suspension", "split": False},
        ),
        Canary(
            "a link's target is not authorized",
            (1,),
            replaced=partial(patch, "proxy.access.symlinks.authorize", AsyncMock()),
            kinds=MILD,
            focus={"subject": "links", "split": False},
        ),
        Canary(
            "a rescue ignores a failed expiry",
            (1,),
            replaced=partial(patch, "proxy.store.replicas.locking._may_be_deleted", AsyncMock(return_value=False)),
            kinds=MILD,
            focus={"subject": "expiry", "split": True, "expired_s": 0.0, "expirer_s": 10.0},
        ),
    ),
)

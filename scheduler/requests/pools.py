"""Requests about pools."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import OnePoolJson, PoolListJson, ReconciledJson
    from scheduler.answers.pools import ExerciseProgress, NetworkDetails, PoolCheck, PoolDetails, Reconciled


class AddPool(Request["PoolDetails", "OnePoolJson"], action="pool.create"):
    """Connect to a pool, look at it, and only then record it. `verify` is how its certificate is checked.

    A pool of the cluster's own nodes takes no user, password, zone or `verify`.
    """

    name: str
    url: str
    user: str = ""
    password: str = field(default="", repr=False)
    zone: str = ""
    verify: str = "system"
    id: str = field(default="", kw_only=True)


class ListPools(Request["tuple[PoolDetails, ...]", "PoolListJson"], action="pool.list"):
    """List all registered pools."""


class SetPool(Request["PoolDetails"], action="pool.set"):
    """Change a pool's login, or say what networks of other names elsewhere are called there; an empty name takes that back.

    None leaves a setting as it is. A new login is stored only if the same pool accepts it. `verify` also drops the
    certificates that were learned so far.
    """

    name: str
    networks: Mapping[str, str] = field(default_factory=dict)
    url: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    verify: str | None = None


class RemovePool(Request["PoolDetails"], action="pool.delete"):
    """Remove a pool that holds nothing of ours. What runs there is not touched."""

    name: str


class ListPoolNetworks(Request["tuple[NetworkDetails, ...]"], action="pool-network.list"):
    """Every name that a new server's network can have."""


class Reconcile(Request["Reconciled", "ReconciledJson"], action="pool.reconcile"):
    """Compare records and claims with what the pools hold; with `fix` repair what can be repaired."""

    fix: bool = False


class CheckPool(Request["PoolCheck"], action="pool.check"):
    """Check a pool without changing it. It logs in anew: the controller's own session may outlive a changed password."""

    name: str


class ExercisePool(Request["ExerciseProgress"], action="pool.exercise"):
    """Start an exercise. `image` is what its server boots, `sr` where its disks go; both may be left out."""

    name: str
    image: str = ""
    sr: str = ""


class WatchExercise(Request["ExerciseProgress"], action="pool.watch-exercise"):
    """An exercise when it has ended, or after a moment. With `stop` it ends its steps; it still removes what it made."""

    task_id: int
    stop: bool = False

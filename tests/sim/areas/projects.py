"""A project is deleted and created again under one name, while roles in it are granted and revoked.

Invariants:
- A grant made for an earlier project never gives a right in a later one.
- An acknowledged grant is lost only by a revocation or a deletion that was made for the same project.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from random import Random
from unittest.mock import patch

from proxy.identity import project_roles
from proxy.identity.registry import Registry
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.projects_workload import ProjectsWorkload
from tests.sim.shape import Shape


def _shape(shape: Shape, random: Random) -> Shape:
    return replace(small(shape, random), daemons=(), round_s=20.0)


def _without(condition: str) -> AbstractContextManager[object]:
    """A user's record is written whatever has happened to it since the project was checked."""
    return patch.object(project_roles, condition, lambda *arguments: arguments[-2](arguments[-1]))


def _without_generations() -> AbstractContextManager[object]:
    """Any project of the name counts as the one that a request began with."""
    current = Registry.current
    return patch.object(Registry, "current", lambda registry, one: current(registry, registry.project(one.name)))


AREA = Area(
    ProjectsWorkload,
    busy_s=40.0,
    fault_intervals_s=(10.0, 40.0),
    shape=_shape,
    canaries=(
        Canary(
            "a stalled grant reaches a later project",
            (1,),
            replaced=lambda: _without("_if_fenced"),
            kinds=MILD,
            focus={"stalled": "grant", "interruptions": 0.0},
        ),
        Canary(
            "a stalled removal takes a later project's role",
            (6,),
            replaced=lambda: _without("_if_unchanged"),
            kinds=MILD,
            focus={"stalled": "revoke delete", "interruptions": 0.0},
        ),
        Canary(
            "a project is known by its name alone",
            (1,),
            replaced=_without_generations,
            kinds=MILD,
            focus={"interruptions": 0.0},
        ),
    ),
)

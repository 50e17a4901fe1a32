"""The simulator finds each bug that is let in on purpose."""

from __future__ import annotations

import pytest

from tests.sim.area import Canary
from tests.sim.areas import all_areas
from tests.sim.run import RunPlan, find_canary, run_seed

CANARIES = [
    pytest.param(name, canary, id=f"{name}: {canary.name}")
    for name, area in all_areas().items()
    for canary in area.canaries
]


@pytest.mark.slow
@pytest.mark.parametrize(("area", "canary"), CANARIES)
def test_a_bug_on_purpose_is_found(area: str, canary: Canary) -> None:
    """Some seed of the canary's area ends with a broken promise."""
    assert find_canary(area, canary) is not None


@pytest.mark.medium
def test_a_focus_replaces_what_the_seed_draws() -> None:
    """It reaches the cluster's shape and the workload's choices."""
    result = run_seed(1, RunPlan("keys", busy_s=1.0, faults=False, focus={"machines": 5, "subject": "project"}))
    assert result.failure is None
    assert "machines=5" in result.trace[0]
    assert any("the project" in line for line in result.trace)


@pytest.mark.medium
def test_a_misspelt_focus_is_an_error() -> None:
    """Otherwise its canary would only get slow."""
    with pytest.raises(ValueError, match="subjekt"):
        run_seed(1, RunPlan("keys", busy_s=0.1, faults=False, focus={"subjekt": "project"}))


def test_every_area_has_a_canary() -> None:
    """An area that has never found a bug proves nothing."""
    assert [name for name, area in all_areas().items() if not area.canaries] == []

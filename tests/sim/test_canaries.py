"""The simulator finds each bug that is let in on purpose."""

from __future__ import annotations

import pytest

from tests.sim.area import Canary
from tests.sim.areas import all_areas
from tests.sim.run import find_canary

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


def test_every_area_has_a_canary() -> None:
    """An area that has never found a bug proves nothing."""
    assert [name for name, area in all_areas().items() if not area.canaries] == []

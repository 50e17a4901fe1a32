"""A stored ring of version 2 keeps its meaning."""

from __future__ import annotations

from pathlib import Path

import pytest
from xxhash import xxh3_64_hexdigest

from ring.layouts import Groups, Layout
from ring.ring import Ring

DIGESTS = {
    Layout(1, 2, "ssd"): "904ddaea33b06cc3",
    Layout(4, 2, "hdd"): "91457d0262a19cb6",
    Layout(14, 2): "3998cc92c0d43c32",
}


@pytest.mark.parametrize("layout", DIGESTS, ids=str)
def test_the_sample_of_a_balanced_ring_names_the_same_devices(layout: Layout) -> None:
    """Its fragments lie there, so another result needs a new version of the file."""
    ring = Ring.load(Path(__file__).parent / "4" / "balanced.ring")
    groups = Groups.of(ring)
    homes = bytes(device.id for group in layout.groups for device in groups.home(group))
    assert (ring.file_version, xxh3_64_hexdigest(homes)) == (2, DIGESTS[layout])

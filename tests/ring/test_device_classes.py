"""Device classes, and devices that hold only bodies."""

from __future__ import annotations

import pytest

from ring.builder.topology_file import Design, Settings, TopologyFileError, dumps, loads
from ring.device_classes import class_text, weight_of, with_class, with_weight
from ring.layouts import body_weight
from ring.topology import Device, Topology

PLAIN = Device(0, 1, 1, "10.0.0.1", 6200, "sdb", 100.0, meta={"rack": "A1"})
SLOW = with_class(PLAIN, "hdd", bodies_only=True)


def file_of(device: Device) -> str:
    return dumps(Design(Settings(8, 3.0, 1), Topology.of([device])))


def test_a_bodies_only_device_keeps_its_role_through_weight_changes():
    """Draining leaves it no weight of either kind, and a new weight puts no records on it."""
    drained = with_weight(SLOW, 0)
    weights = [(one.weight, body_weight(one)) for one in (SLOW, drained, with_weight(drained, 7))]
    assert weights == [(0, 100), (0, 0), (0, 7)]
    assert (class_text(drained), weight_of(SLOW)) == ("hdd, bodies only", 100)
    assert with_class(SLOW, "", bodies_only=False) == PLAIN


def test_draining_clears_a_separate_body_weight():
    """It would go on taking bodies otherwise."""
    assert body_weight(with_weight(Device(0, 1, 1, "n", 1, "sdb", 1.0, meta={"body_weight": "9"}), 0)) == 0


@pytest.mark.parametrize("meta", [SLOW.meta, {"class": "gold"}, {"body_weight": "5"}, {"body_weight": "x"}])
def test_the_topology_file_reads_back_equal(meta):
    """Also metadata that were written by hand."""
    device = Device(0, 1, 1, "10.0.0.1", 6200, "sdb", 0.0, meta=meta)
    assert loads(file_of(device)).topology.devices == (device,)


def test_the_topology_file_says_it_plainly():
    """One weight, and two keys that are checked."""
    text = file_of(SLOW)
    assert 'weight = 100.0, class = "hdd", bodies_only = true, meta = { "rack" = "A1" }' in text
    for wrong in (text.replace('"hdd"', '"tape"'), text.replace('"hdd"', "[]"), text.replace("true", '"yes"')):
        with pytest.raises(TopologyFileError, match="device sdb"):
            loads(wrong)

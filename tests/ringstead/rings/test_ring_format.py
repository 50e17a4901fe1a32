"""A ring that release 0.3 can't load never comes into force before the upgrade is finished."""

from __future__ import annotations

from pathlib import Path

import pytest

from ring.builder.files import BuilderFiles, design_of
from ring.builder.new_ring import build_ring
from ringstead.cli import cli
from ringstead.one_machine.builder import builder_files
from ringstead.rings.change import next_step
from ringstead.rings.move_rules import Conditions
from tests.support.command_line import call
from tests.support.small_cluster import ring_devices

NEW = build_ring(ring_devices(6), 4, 3, 1)
OLD = NEW.changed(balanced_groups=False)


@pytest.fixture
def files(tmp_path: Path) -> BuilderFiles:
    return builder_files(tmp_path / "ring.toml")


@pytest.mark.parametrize("ring", [OLD, NEW], ids=["old", "new"])
def test_a_builder_without_its_memory_keeps_the_format(ring, files):
    """`rebalance start` follows the ring in force, and `ring rebalance` the ring file that it replaces."""
    design, memory = design_of(ring, 0)
    files.create(design, "create", memory)
    files.memory_path.unlink()
    assert next_step(files, ring, 0).ring.file_version == ring.file_version
    call(cli, ["ring", "--file", str(files.path), "rebalance"])
    made = files.read().memory.ring
    assert (made.epoch, made.file_version) == (2, ring.file_version)


def test_a_ring_from_new_builder_files_waits_for_the_upgrade(files):
    """Files that were made again from the topology alone can't know that the cluster is older."""
    design, memory = design_of(NEW.changed(epoch=2), 0)
    files.create(design, "create", memory)
    step = next_step(files, OLD, 0)
    assert "`ringstead upgrade finish`" in step.refusal([OLD], Conditions(), {})
    assert step.refusal([OLD], Conditions(has_format_4=True), {}) == ""

"""What earlier versions stored still opens, and what they offered is still there."""

from __future__ import annotations

import importlib
import inspect
import json
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.compat.check_members import lost_members
from tests.compat.make_sample import INTERFACES_SHAPE, check_interfaces
from tests.support.cluster import GuestCluster, TestCluster, free_port
from tests.support.hosts import needs_hosts
from tests.support.releases import LAST_RELEASE, source_of
from tests.support.ring_reader import RingReader

HERE = Path(__file__).parent
REPLACED = {
    "scheduler.xen.simulator.calls.vm_make.new_mac(pool)",  # as in real pools, addresses follow from the VM, not the pool
}
SAMPLES = sorted(str(path.relative_to(HERE)) for path in HERE.glob("*/*.tar.xz"))
RECORDS = sorted(path.parent.name for path in HERE.glob("*/members.json"))
RING_DISKS_OF_SAMPLE_4 = {
    "44b4fcd8-2d15-4280-ab18-06fefc0dcf73": "e93610759dad150e",  # the server's disk, written after its snapshot
    "76fc21a2-e56b-51e9-b2d2-54042931e2e2": "e2c5a4550d91b2c9",  # its snapshot
    "44b4fcd8-2d15-4280-ab18-06fefc0dcf73-config": "487e58dcc82284df",  # the config drive
    "04b9a89f-9218-5b75-8feb-aca454875a09": "487e58dcc82284df",  # its snapshot
    "99f55f6c-0b1a-48f5-a58e-6c12ce29be88": "e2c5a4550d91b2c9",  # a volume from the server's image
    "e07b4708-6323-46a8-8915-3c4111044ef1": "e2c5a4550d91b2c9",  # its snapshot
    "691bc3f1-e12c-4c2c-90bb-6363686b7561": "02bfbb85ecfba2af",  # a stack's empty volume
    "03e1b261-e3bd-4306-867e-51708436dde3": "02bfbb85ecfba2af",  # its snapshot
}
"""The digests of `RingReader`, as release 0.4.0 serves these disks."""


@pytest.mark.cluster
@pytest.mark.parametrize("sample", SAMPLES)
def test_data_of_an_earlier_version_opens_whole(sample: str, tmp_path: Path) -> None:
    """Objects, listings, deletions, users, servers, volumes and images are what that version stored."""
    subprocess.run(["tar", "-xf", HERE / sample, "-C", tmp_path], check=True)
    # Version 0.1.0 made folders that only root can enter.
    subprocess.run(["chmod", "-R", "u+rwX", tmp_path], check=True)
    (check,) = tmp_path.glob("*/check.py")
    ringstead = Path(sys.executable).with_name("ringstead")
    done = subprocess.run(
        [sys.executable, check, ringstead, str(_two_free_ports())], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "all as they were" in done.stdout


@pytest.mark.cluster
@needs_hosts
def test_disks_of_release_0_4_keep_their_bytes_and_get_checksums(tmp_path: Path) -> None:
    """Until `upgrade finish` they get none, and that release has them back with those that this one has added."""
    # This file's tests run one at a time, which the sample's fixed ports need.
    subprocess.run(["tar", "-xf", HERE / "4" / "release.tar.xz", "-C", tmp_path], check=True)
    old = source_of(LAST_RELEASE, tmp_path / "old")
    cluster = GuestCluster(tmp_path / "data-format-4" / "data", "--devices-per-zone", "3")
    readers = [RingReader(cluster.folder.host(n) / "compute", cluster.data / "cluster.key") for n in (1, 2, 3)]
    first = readers[0]

    with cluster:
        first.until_current()
        assert first.digests() == RING_DISKS_OF_SAMPLE_4
        cluster.run("volume", "create", "later", "--image", "tiny", "--storage", "ring", "--wait")
        cluster.run("volume", "snapshot", "later", "first", "--wait")
        first.until_current()
        digests = first.digests()
        assert len(digests) == len(RING_DISKS_OF_SAMPLE_4) + 2
        cluster.stop()
    assert cluster.run("upgrade", "rollback").stdout.count("is ready for release 0.4") == 9

    cluster.source = old
    with cluster:
        assert list(old.glob("scheduler/libvirt/ring_disks/__pycache__/service.*")), "the hosts do not run the release"
        first.until_current()
        assert first.digests() == digests
        assert cluster.json("volume", "show", "later")["state"] == "available"
        cluster.stop()

    cluster.source = None
    with cluster:
        assert "all devices have format 5" in cluster.run("upgrade", "finish").stdout
        for reader in readers:
            reader.until_current(with_checksums=True)
            assert reader.digests() == digests
        assert {disk.replication.unverified_block_count for disk in first.disks()} == {0}
        assert cluster.json("volume", "ring", "show")["problems"] == []


def _two_free_ports() -> int:
    """The first of them: a sample's HTTP service listens next to its proxy."""
    while True:
        port = free_port()
        with suppress(OSError), socket.create_server(("127.0.0.1", port + 1)):
            return port


@pytest.mark.cluster
def test_interfaces_of_earlier_versions_remain(make_cluster: Callable[..., TestCluster]) -> None:
    """Every command, option, setting, metric, route, action and module that an earlier version offered is there."""
    done = check_interfaces(make_cluster(*INTERFACES_SHAPE, xen=True))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "nothing is gone" in done.stdout


def test_functions_and_classes_of_earlier_versions_can_be_imported() -> None:
    """Each is where it was, and takes the arguments that it took."""
    gone = []
    for file in sorted(HERE.glob("*/importable.json")):
        for module, names in json.loads(file.read_text()).items():
            for name, arguments in names.items():
                found = getattr(importlib.import_module(module), name, None)
                gone += [f"{module}.{name}{lost}" for lost in _lost(found, arguments)]
    assert set(gone) == REPLACED


def test_constants_of_earlier_versions_can_be_imported() -> None:
    """Each public name that a module assigned is still in that module."""
    assert [
        f"{module}.{name}"
        for file in sorted(HERE.glob("*/constants.json"))
        for module, names in json.loads(file.read_text()).items()
        for name in names
        if not hasattr(importlib.import_module(module), name)
    ] == []


@pytest.mark.parametrize("number", RECORDS)
def test_classes_of_earlier_versions_keep_their_members(number: str) -> None:
    """Each public attribute is there, and each method takes the arguments that it took."""
    assert lost_members(json.loads((HERE / number / "members.json").read_text())) == []


def test_the_check_of_members_names_what_is_gone() -> None:
    """A missing class, member and argument each get a line."""
    recorded = {"ring.ring.Gone": {}, "ring.ring.Ring": {"gone": None, "primaries": ["self", "gone"]}}
    assert lost_members(recorded) == ["ring.ring.Gone", "ring.ring.Ring.gone", "ring.ring.Ring.primaries(gone)"]


def _lost(found: object, arguments: list[str]) -> list[str]:
    """What is gone of a function or class: itself, or arguments."""
    if found is None:
        return [""]
    try:
        parameters = inspect.signature(found).parameters  # type: ignore[arg-type]
    except (TypeError, ValueError):
        return []
    if any(each.kind is inspect.Parameter.VAR_KEYWORD for each in parameters.values()):
        return []
    return [f"({argument})" for argument in arguments if argument not in parameters]

"""An agent labels only an empty drive."""

import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest

pytest.importorskip("libvirt")

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.disks.new_drive import prepare_drive
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import LABEL, label
from scheduler.libvirt.calls.storage import PrepareDrive
from scheduler.libvirt.locks import Locks


@pytest.fixture
def host(tmp_path: Path) -> SimpleNamespace:
    """Its storage `sr` has lost its drive."""
    storages = {"sr": Directory(tmp_path, "sr", "fast", "host", shared=False)}
    return SimpleNamespace(name="n1", uuid=str(uuid.uuid4()), group=None, locks=Locks(), storages=storages)


@pytest.mark.parametrize(
    ("case", "call", "reason"),
    [
        ("", PrepareDrive("sr"), "no drive is mounted at"),
        ("", PrepareDrive("new", "/nonexistent"), "is not a folder"),
        ("", PrepareDrive("sr", needed_bytes=1 << 60, allows_folder=True), "has room for"),
        ("ring", PrepareDrive("sr", allows_folder=True), r"is not empty \(it has ring\)"),
        ("records/a", PrepareDrive("sr", allows_folder=True), r"is not empty \(it has records\)"),
        ("label", PrepareDrive("sr", allows_folder=True), "holds another storage"),
    ],
)
async def test_an_unfit_folder_is_refused(host, tmp_path: Path, case: str, call: PrepareDrive, reason: str) -> None:
    """Nothing is written to it."""
    if case == "label":
        label(tmp_path, "other")
    elif case:
        (tmp_path / case).mkdir(parents=True)
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(Refused, match=f"^host n1: .*{reason}"):
        await prepare_drive(host, call, None)
    assert sorted(tmp_path.rglob("*")) == before


async def test_a_folder_gets_no_second_storage(host, tmp_path: Path) -> None:
    """The first one may only be unmounted."""
    with pytest.raises(Refused, match="is the folder of storage fast"):
        await prepare_drive(host, PrepareDrive("new", str(tmp_path), allows_folder=True), None)


async def test_an_interrupted_labelling_is_finished(host, tmp_path: Path) -> None:
    """A check writes nothing, and a repetition changes nothing."""
    label(tmp_path, "sr")
    (tmp_path / LABEL).rename(tmp_path / f".{LABEL}.1.partial")
    (tmp_path / "lost+found").mkdir()
    await prepare_drive(host, PrepareDrive("sr", allows_folder=True, only_checks=True), None)
    assert not (tmp_path / LABEL).exists()
    await prepare_drive(host, PrepareDrive("sr", allows_folder=True), None)
    storage = host.storages["sr"]
    assert not (await storage.report()).problem
    await prepare_drive(host, PrepareDrive("sr"), None)
    assert host.storages["sr"] is storage

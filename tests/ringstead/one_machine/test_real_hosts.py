"""What `up --hypervisor libvirt` decides and writes before any host runs. tests/guests/ runs the hosts."""

import os
from pathlib import Path

import pytest

from ringstead.errors import RingsteadError, UsageError
from ringstead.one_machine.hosts import requirements
from ringstead.one_machine.hosts.entering import note_pid, noted_pid
from ringstead.one_machine.hosts.folder import HostsFolder, memory_shares
from ringstead.one_machine.layout import DataDirectory, load_shape, open_directory
from ringstead.one_machine.up import run_up, service_specs
from ringstead.services.controller.service import controller_settings
from ringstead.settings.config import USER_NETWORK, ComputeConfig, ControllerConfig
from ringstead.settings.config_file import load
from ringstead.settings.hosts_file import read_hosts
from scheduler.libvirt import model


@pytest.mark.parametrize(("total_mib", "count"), [(2048, 3), (4096, 3), (65536, 3), (8000, 1)])
def test_hosts_together_never_count_more_memory_than_there_is(total_mib: int, count: int) -> None:
    """And the machine keeps a quarter, or 1 GiB."""
    memory_mib, reserved_mib = memory_shares(total_mib, count)
    assert total_mib - count < memory_mib * count <= total_mib
    assert 0 <= reserved_mib * count - max(1024, total_mib // 4) < count


@pytest.mark.parametrize(("uid", "zones", "network"), [(0, [1, 2, 3], "br0"), (1000, [1], USER_NETWORK)])
def test_the_folder_remembers_its_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uid: int, zones: list[int], network: str
) -> None:
    """They stop after the controller, and neither the simulator nor the other kind of user can take them over."""
    directory = DataDirectory(tmp_path / "data")
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    open_directory(directory, {"hypervisor": "libvirt"})
    shape, _ = open_directory(directory, {})
    kinds = [spec.kind for spec in service_specs(directory, shape)]
    disk_services = ["ring-disks"] * (0 if uid else 3)
    assert kinds[kinds.index("hosts") :] == ["hosts", *disk_services, *["compute"] * len(zones), "controller"]
    assert "xensim" not in kinds
    agents = [load(ComputeConfig, path) for path in sorted(directory.config_dir.glob("compute-*"))]
    assert [(agent.zone, agent.bridges) for agent in agents] == [(zone, (network,)) for zone in zones]
    assert [agent.ring_address for agent in agents] == ([""] if uid else [f"10.231.0.1{zone}:6301" for zone in zones])
    folder, controller = HostsFolder(directory.path), load(ControllerConfig, directory.config_file("controller"))
    assert read_hosts(controller.hosts_file) == {agent.host_name: agent.address for agent in agents}
    assert controller_settings(controller).self_service.ssh_keys == (folder.public_key_file.read_text().strip(),)
    with pytest.raises(UsageError, match="another --data"):
        open_directory(directory, {"hypervisor": "simulator"})
    monkeypatch.setattr(os, "geteuid", lambda: 1000 - uid)
    with pytest.raises(RingsteadError, match="can be run only by"):
        open_directory(directory, {})


def test_a_simulated_cluster_has_nothing_that_earlier_versions_refuse(tmp_path: Path) -> None:
    """Its files name no new setting."""
    open_directory(directory := DataDirectory(tmp_path / "data"), {})
    assert load_shape(directory).has_simulator
    assert "hypervisor" not in directory.shape_file.read_text()
    assert "hosts_file" not in directory.config_file("controller").read_text()


def test_missing_packages_are_named_before_anything_is_made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All of them, in one line."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(requirements, "SYSTEM_PATH", str(tmp_path))
    with pytest.raises(RingsteadError, match=r"^[^\n]*apt-get install libvirt-daemon libvirt-clients qemu-sys[^\n]*$"):
        run_up(DataDirectory(tmp_path / "data"), {"hypervisor": "libvirt"}, say=print, announce=print, loads={})
    assert not any(tmp_path.iterdir())


def test_a_pid_that_is_no_hosts_any_more_is_not_entered(tmp_path: Path) -> None:
    """A process of the machine itself may have got it."""
    note_pid(tmp_path, os.getpid())
    for text in ((tmp_path / "pid").read_text(), f"{os.getpid()} 1", ""):
        (tmp_path / "pid").write_text(text)
        with pytest.raises(OSError, match="is off"):
            noted_pid(tmp_path)


def test_settings_and_driver_agree_on_the_user_mode_network() -> None:
    """Settings import no driver, so the name is written twice."""
    assert USER_NETWORK == model.USER_NETWORK

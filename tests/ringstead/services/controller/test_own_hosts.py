"""The controller's list of compute hosts."""

from pathlib import Path

import pytest

from ringstead.services.controller.own_hosts import HostList
from ringstead.settings.hosts_file import write_hosts
from scheduler.drivers.hypervisor import Unreachable
from scheduler.libvirt.hosts import Member

DAMAGED = ["", "[hosts", "hosts = 1", "[hosts]\na = 1", '[hosts]\na = ""', '[hosts]\na = "no port"']


def test_the_list_follows_its_file(tmp_path: Path) -> None:
    """Hosts come and go, and a socket's path is relative to the file."""
    hosts = HostList(path := tmp_path / "hosts.toml")
    write_hosts(path, {"a.example": "[2001:db8::1]:6300", "b": "unix:run/b.sock"})
    assert hosts() == [Member("a.example", "[2001:db8::1]:6300"), Member("b", f"unix:{tmp_path}/run/b.sock")]
    write_hosts(path, {})
    assert hosts() == []


@pytest.mark.parametrize("text", [None, *DAMAGED])
def test_a_file_that_cannot_be_read_is_not_an_empty_list(tmp_path: Path, text: str | None) -> None:
    """A running controller keeps its last list, and a new one says that it does not know."""
    hosts = HostList(path := tmp_path / "hosts.toml")
    write_hosts(path, {"a": "192.0.2.1:6300"})
    before = hosts()
    path.unlink()
    if text is not None:
        path.write_text(text)
    assert hosts() == before == [Member("a", "192.0.2.1:6300")]
    with pytest.raises(Unreachable, match=r"hosts\.toml"):
        HostList(path)()


def test_a_controller_without_the_setting_does_not_know_the_hosts() -> None:
    """It may share a database with one that has added the pool."""
    with pytest.raises(Unreachable, match="hosts_file"):
        HostList(None)()

"""Where `server ssh` goes, and with which options. tests/guests/ logs in to real guests."""

import subprocess
from dataclasses import replace
from pathlib import Path

from ringstead.commands.cloud.compute.ssh import Way, options_of_up, ways_to
from ringstead.one_machine.hosts.folder import HostsFolder
from scheduler.answers.servers import ServerDetails
from scheduler.networks.operations.status import NicStatus, ServerStatus
from scheduler.records.types import ServerRecord, ServerState

NIC = NicStatus("02:00:00:00:00:01", "br0", plugged=True, reported=())


def server_with(nic: NicStatus) -> ServerDetails:
    record = ServerRecord("id-1", "web", "default", ServerState.ACTIVE, 256, 1, 1 << 30, "disk-1", "tiny", 0.0)
    return ServerDetails(record, "", "", "", "", "", (), None, status=ServerStatus((nic,)), instance_id="id-1")


def test_on_up_an_overlay_is_entered_on_the_host_unless_there_is_a_floating_address(tmp_path):
    """An address of the switch's own network is reached through the switch."""

    def ways(**changes):
        server = replace(server_with(replace(NIC, network_id="lan", **changes)), host="host-2")
        return list(ways_to(server, tmp_path / "switch"))

    assert ways(addresses=("10.0.0.3/24",)) == [Way("10.0.0.3", 22, tmp_path / "host-2", "ringstead-network-lan")]
    assert ways(addresses=("10.231.128.3/16",)) == [Way("10.231.128.3", 22, tmp_path / "switch")]
    assert ways(addresses=("10.0.0.3/24",), floating=("10.231.200.1",))[0] == Way(
        "10.231.200.1", 22, tmp_path / "switch"
    )


def test_allocated_addresses_come_before_what_the_guest_says() -> None:
    """The floating one is first, and a forwarded port replaces them all."""
    nic = replace(NIC, reported=("192.0.2.9",), addresses=("192.0.2.5/24",), floating=("198.51.100.5",))
    assert list(ways_to(server_with(nic), None)) == [Way("198.51.100.5"), Way("192.0.2.5")]
    assert list(ways_to(server_with(replace(nic, ssh_port=40000)), None)) == [Way("127.0.0.1", 40000)]


def test_only_routable_addresses_of_a_guest_are_taken() -> None:
    """Names, options, and addresses of this machine or its link are left out."""
    said = ("-v", "example.com", "127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "fe80::1", "2001:db8::1%x", "2001:db8::2")
    assert list(ways_to(server_with(replace(NIC, reported=said)), None)) == [Way("2001:db8::2")]


def test_ssh_reads_the_options_as_they_are_meant(tmp_path: Path) -> None:
    """A blank or a percent sign in the folder's path does no harm, and a rebuilt server has another entry."""
    folder = HostsFolder(tmp_path / "a 100% folder")

    def settings(server: ServerDetails) -> dict[str, str]:
        options = [f"-o{each}" for each in options_of_up(folder, server, Way("192.0.2.5", switch=folder.switch))]
        shown = subprocess.check_output(["ssh", "-G", "-F/dev/null", *options, "192.0.2.5"], text=True)
        return dict(line.split(" ", 1) for line in shown.splitlines())

    first = settings(server_with(NIC))
    assert (first["userknownhostsfile"], first["hostkeyalias"]) == (str(folder.known_hosts_file), "id-1")
    assert settings(replace(server_with(NIC), instance_id="id-2"))["hostkeyalias"] == "id-1.id-2"

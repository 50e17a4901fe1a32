"""What a host takes from its guests: addresses, and a console log of bounded size."""

from __future__ import annotations

import pytest

from scheduler.drivers.capabilities import LOG_BYTES_MAX
from scheduler.libvirt.agent.servers import consoles, guests
from scheduler.libvirt.model import Nic, Vm

MAC = "02:00:00:00:00:0a"
VM = Vm("s1", "c", "u", "s1", 1, 1, 1, nics=(Nic(0, "br0", MAC),))


def test_only_complete_entries_of_its_own_bridge_count():
    """The table's other rows are somebody else's, or unanswered."""
    table = f"""IP address       HW type     Flags       HW address            Mask     Device
        10.0.0.2         0x1         0x2         {MAC}     *        br0
        10.0.0.3         0x1         0x0         {MAC}     *        br0
        10.0.0.4         0x1         0x2         {MAC}     *        br1
        10.0.0.5         0x1         0x2         02:00:00:00:00:0b     *        br0"""
    assert guests.neighbours(table, VM) == [(MAC, "10.0.0.2")]


def test_a_guests_claims_are_parsed_and_limited():
    """Text that is no address, a zone, other MACs and repetitions are left out."""
    claimed = [(MAC, "\x1b[2J"), (MAC, "127.0.0.1"), (MAC.upper(), "fe80::1%\x1b"), (MAC, "fe80::1"), ("", "10.1.1.1")]
    assert guests.usable(VM, claimed) == ((MAC, "fe80::1"),)
    assert len(guests.usable(VM, ((MAC, f"10.0.0.{n}") for n in range(200)))) == guests.ADDRESSES_MAX


def test_a_log_is_rolled_over_and_keeps_its_end(tmp_path):
    """Its writer goes on with the file that it has open."""
    path = tmp_path / "console.log"
    assert consoles.log_tail(path) == b""
    with path.open("ab", buffering=0) as writer:
        writer.write(bytes(consoles.LOG_FILE_BYTES_MAX) + b"old")
        consoles.trim_log(path)
        writer.write(b"new")
    assert consoles.log_tail(path) == b"oldnew".rjust(LOG_BYTES_MAX, b"\0")
    assert sum(each.stat().st_size for each in tmp_path.iterdir()) == LOG_BYTES_MAX + 3


def test_a_log_that_is_a_link_is_not_read(tmp_path):
    """It could lead to any file of the host."""
    (tmp_path / "other").write_text("private")
    (tmp_path / "console.log").symlink_to("other")
    with pytest.raises(OSError, match="symbolic"):
        consoles.log_tail(tmp_path / "console.log")

"""What `pool check` says of AppArmor, NFS, host UUIDs and closed ports."""

from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.drivers.checks import Status
from scheduler.libvirt.agent.checks.system import missing_rules, on_nfs3
from scheduler.libvirt.calls.checks import Confinement, Firewall
from scheduler.libvirt.controller import system_findings
from tests.scheduler.libvirt.test_findings import SEEN, troubles


@pytest.mark.parametrize("name", ["local/abstractions/libvirt-qemu", "abstractions/libvirt-qemu.d/ringstead"])
def test_apparmor_rules_count_in_each_included_file(tmp_path, name):
    """Comments, narrower rules and files that libvirt does not include count for nothing."""
    wanted = ["/run/ringstead/moves/**", "/srv/host/ring-nbd.sock"]
    main, own = tmp_path / "abstractions/libvirt-qemu", tmp_path / name
    for each in (main, own):
        each.parent.mkdir(parents=True, exist_ok=True)
    own.write_text("/run/ringstead/moves/** rw,\n/**/ring-nbd.sock rw,")
    rules = missing_rules(wanted, tmp_path)
    assert len(rules) == 2
    main.write_text("  include if exists <abstractions/libvirt-qemu.d>\n  #include <local/abstractions/libvirt-qemu>\n")
    assert missing_rules(wanted, tmp_path) == ()
    own.write_text("# /** rw,\n/** r,\ndeny /** rw,\n/run/ringstead/moves/* rw,\n")
    assert missing_rules(wanted, tmp_path) == rules
    own.write_text("\n".join(rules))
    assert missing_rules(wanted, tmp_path) == ()


def test_each_gap_in_confinement_is_a_warning():
    """SELinux confines guests too."""
    for each in (Confinement(""), Confinement("apparmor", ("/a rw,",)), Confinement("apparmor", (), 1)):
        found = system_findings.of_system("one", replace(SEEN, confinement=each))
        assert troubles(found) == {("permissions", "AppArmor on one"): Status.WARNING}
    for model in ("apparmor", "selinux"):
        assert troubles(system_findings.of_system("one", replace(SEEN, confinement=Confinement(model)))) == {}


def test_the_innermost_and_latest_mount_decides_on_nfs3():
    """Also below an automounter, and with a space in its name."""
    mounts = (
        "/dev/sda / ext4 rw 0 0\nsystemd-1 /my\\040nas autofs rw 0 0\nnas:/a /my\\040nas nfs rw,vers=3,hard 0 0\n"
        "nas:/b /my\\040nas/new nfs4 rw,vers=4.2 0 0\n"
    )
    names = on_nfs3({"old": Path("/my nas/vms"), "new": Path("/my nas/new"), "other": Path("/my nas2")}, mounts)
    found = system_findings.of_system("one", replace(SEEN, on_nfs3=names))
    assert troubles(found) == {("storage", "old on one"): Status.WARNING}


def test_hosts_with_one_uuid_are_named():
    """Hosts that report none are not equal."""
    found = system_findings.of_host_uuids({"a": "x", "b": "y", "c": "x", "d": "", "e": ""})
    assert troubles(found) == {("hypervisors", "a, c"): Status.WARNING}


def test_closed_ports_get_their_firewalls_command():
    """It names a host that is kept out."""
    found = system_findings.of_closed_ports(
        "one", Firewall(("ufw",)), {"192.0.2.2": [], "192.0.2.3": ["192.0.2.1:6301"]}
    )
    assert (found.status, "`ufw allow from 192.0.2.3`" in found.remedy) == (Status.FAILURE, True)
    assert system_findings.of_closed_ports("one", None, {"192.0.2.2": []}).status is Status.OK

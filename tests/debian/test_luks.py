"""A node whose keys are on LUKS, by the manual's commands, on a Debian machine of its own. See test_machine.py."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from tests.debian.build import HOSTS_PAGE, LUKS_PAGE, PACKAGES_PAGE, manual
from tests.debian.machines import MAIN_PID, PYTHON, SPARE_DISK, SPARE_FILE, Shell, open_machine
from tests.support.first_hour import lines_of
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, pytest.mark.timeout(3 * 3600)]

KEY_FILE = "/var/lib/ringstead/cluster.key"
PASSPHRASE = b"a passphrase of the test\n"
AGENT_PID = "pgrep --oldest -u ringstead -f 'serve compute'"
SHOW_DRIVES = f"""if True:
    from pathlib import Path
    from ringstead.drives.kernel import Kernel
    from ringstead.drives.mounts import mount_of
    kernel = Kernel()
    mount = mount_of(Path("{KEY_FILE}"), kernel.mounts())
    print(sorted(kernel.drives_under(mount)), sorted(kernel.drives_under(mount, plain_only=True)))
"""


def follow(machine: Shell, heading: str) -> None:
    """Run the commands of a section. The machine has no mirror, and was built with the packages."""
    for line in lines_of(LUKS_PAGE, heading):
        if "apt install" not in line:
            machine(line.replace("/dev/sdb1", SPARE_DISK), stdin=PASSPHRASE)


def test_a_node_waits_for_its_passphrase_and_no_drive_has_its_key(tmp_path: Path) -> None:
    built = Path(os.environ.get("RINGSTEAD_DEBIAN", "/nonexistent"))
    if not (built / "new.deb").exists():
        pytest.skip("needs root and a Debian machine: run `make suite NAME=debian`")
    with open_machine(built, tmp_path) as machine:
        machine.until("true")
        machine.put("dist/ringstead_new.deb", (built / "new.deb").read_bytes())
        machine(manual(PACKAGES_PAGE, "./dist/"))
        follow(machine, "Set up")
        machine("mkdir /srv/disk1")
        init = manual(HOSTS_PAGE, "node init").replace("192.0.2.11", "192.0.2.14")
        machine(f"{init} --allow-folders --workers 1 --part-power 8")
        assert machine(f"{PYTHON} -Ic {shlex.quote(SHOW_DRIVES)}") == "['vdb'] []\n"
        key = machine(f"cat {KEY_FILE}", quiet=True).strip().encode()

        boot = machine("cat /proc/sys/kernel/random/boot_id").strip()
        machine("sync; reboot", check=False)  # it may end the connection
        machine.until(f"grep -v {boot} /proc/sys/kernel/random/boot_id")
        machine.until("systemctl list-jobs | grep dev-mapper-ringstead.device")
        machine(f'test ! -e {KEY_FILE}; test -z "$(pgrep -u ringstead)"')
        is_readable = any(key in (tmp_path / name).read_bytes() for name in (SPARE_FILE, "root.qcow2"))
        assert not is_readable

        follow(machine, "After each boot")
        machine.until("systemctl is-active ringstead && systemctl is-active ringstead-network")
        machine.until("ringstead user list | grep admin")

        agent, supervisor = machine(AGENT_PID), machine(MAIN_PID)
        assert "did not start" not in machine("dpkg -i dist/ringstead_new.deb 2>&1")
        machine("systemctl is-active ringstead")
        assert machine(AGENT_PID) != agent, "an upgrade restarts the node, and needs no passphrase"
        assert machine(MAIN_PID) == supervisor

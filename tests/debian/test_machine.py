"""The life of a host on Debian's own kernel, with systemd as process 1 and AppArmor enforcing, by the manual's commands.

The steps share one machine, and run in order. RINGSTEAD_DEBIAN is the folder of build.py. The file `transcript` there shows
how far a run is.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.debian.build import HOSTS_PAGE, PACKAGES_PAGE, manual
from tests.debian.machines import MAIN_PID, NVME_SERIAL, PYTHON, Shell, Site, open_site
from tests.nodes.site import tokens_in
from tests.packages.prepare import CHECKOUT
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, pytest.mark.timeout(3 * 3600)]

BACKUPS_PAGE, UPGRADE_PAGE = "docs/how-to/server-backups.md", "docs/operation/upgrade.md"
SMALL_PEER = "--workers 1 --set compute.hypervisor=emulation"
QEMUS = "pgrep -f '^[^ ]*qemu-system.* guest=ringstead-'"


def guest_disk() -> bytes:
    """guest.s as a raw image."""
    with TemporaryDirectory() as folder:
        script = 'as -o code "$0" && ld -Ttext=0x7c00 -e 0x7c00 --oformat=binary -o disk code'
        subprocess.run(["sh", "-c", script, Path(__file__).with_name("guest.s")], cwd=folder, check=True)
        return Path(folder, "disk").read_bytes().ljust(1 << 20, b"\0")


def printed(site: Site, server: str) -> list[tuple[str, int]]:
    """The guest's lines on its present host: see guest.s."""
    log = site.first(f"ringstead server log {server}", check=False, quiet=True)
    lines = [(letter, int(number, 16)) for letter, number in re.findall(r"([CDEW]) ([0-9a-f]{4})", log)]
    assert "E" not in dict(lines), f"{server} has seen a disk error"
    return lines


def await_write(site: Site, server: str) -> int:
    """The number of a record that the guest writes after this call."""
    seen = set()

    def has_written() -> bool:
        seen.update(number for letter, number in printed(site, server)[-1:] if letter == "W")
        return len(seen) > 1

    until(has_written, f"{server} writes", poll_s=6, timeout_s=900)
    return max(seen)


def await_machine(site: Site) -> None:
    """Until the controller reaches it. Emulated, even idle services are costly, so those that no step uses come last."""
    site.first.until("ringstead host list | grep -w 'n[24]' | grep -w up")
    site.machine("renice 19 $(pgrep -u ringstead -f 'serve (proxy|daemons|api)')", check=False)
    # These two have only seconds for a TLS handshake and a call.
    site.machine("renice -5 $(pgrep --lightweight -u ringstead -f 'serve (compute|ring-disks)')", check=False)


def join(site: Site, output: str) -> None:
    """The machine joins with the token in a command's output."""
    site.machine(manual(HOSTS_PAGE, "node join").replace("TOKEN", tokens_in(output)[0]) + " --workers 1")
    await_machine(site)


def migrate(site: Site, server: str, host: str) -> None:
    """Move it while it runs."""
    line = manual("docs/reference/libvirt.md", "server migrate web --host n2")
    site.first(line.replace("web", server).replace("n2", host) + " --wait")
    shown = site.first.json(f"server show {server}")
    assert (shown["host"], shown["state"]) == (host, "active")


def install(site: Site, shell: Shell) -> None:
    """Install this checkout's package."""
    shell.put("dist/ringstead_new.deb", (site.built / "new.deb").read_bytes())
    shell(manual(PACKAGES_PAGE, "./dist/"))


def assert_confined(site: Site) -> None:
    """Each guest runs under a profile of its own, and AppArmor has denied nothing in any boot."""
    for label in site.machine(f"for pid in $({QEMUS}); do cat /proc/$pid/attr/current; done").splitlines():
        assert re.fullmatch(r"libvirt-[0-9a-f-]{36} \(enforce\)", label)
    log = site.machine("journalctl -o cat _TRANSPORT=kernel _TRANSPORT=audit | grep apparmor=", quiet=True)
    assert 'operation="profile_load"' in log
    assert [line for line in log.splitlines() if 'apparmor="DENIED"' in line] == []


def join_with_the_last_release(site: Site) -> None:
    """The machine becomes a host, and runs the server `web`."""
    said = site.first(f"{manual(HOSTS_PAGE, 'node init')} {SMALL_PEER} --part-power 8")
    site.first.put("debian.raw", guest_disk())
    site.first(manual("docs/concepts/servers.md", "image create debian") + " --wait")
    site.first("ringstead flavor create mini --memory 64M --vcpus 1 --disk 64M")
    site.machine.until("true")
    site.machine("systemctl is-system-running --wait; cat /etc/debian_version; uname -r; virsh version")
    join(site, said)
    site.first("ringstead host disable n1")
    site.first("ringstead server create web --flavor mini --image debian --wait")
    site.first("ringstead host enable n1")
    await_write(site, "web")


def upgrade(site: Site) -> None:
    """apt restarts the node, and the guest's process stays. A third host joins."""
    process, node = site.machine(QEMUS), site.machine(MAIN_PID)
    install(site, site.machine)
    assert site.machine(MAIN_PID) not in (node, "0\n")
    site.first("ringstead node stop")
    for peer in (site.first, site.third):
        install(site, peer)
    site.first(manual(UPGRADE_PAGE, "node start"))
    token = tokens_in(site.first("ringstead node token"))[0]
    site.third(f"ringstead node join {token} --address 192.0.2.12 --zone z3 --compute --bridge br0 {SMALL_PEER}")
    await_machine(site)
    site.first(manual(UPGRADE_PAGE, "upgrade finish"))
    await_write(site, "web")
    assert site.machine(QEMUS) == process


def migrate_a_local_disk(site: Site) -> None:
    """The guest was started before the package brought its rules for AppArmor."""
    for host in ("n1", "n2"):
        migrate(site, "web", host)
        await_write(site, "web")
        assert {letter for letter, _ in printed(site, "web")} == {"W"}, "it has booted"


def snapshot_and_back_up(site: Site) -> None:
    """The chain stays short, and the last backup has all that the guest wrote before it."""
    site.first("ringstead server snapshot web monday --wait")
    await_write(site, "web")
    site.first("ringstead server snapshot web monday --delete --wait")
    for number in range(1, 11):
        written = printed(site, "web")[-1][1]
        site.first(manual(BACKUPS_PAGE, "backup create").replace("before-upgrade", f"night-{number}"))
    layers = "ls /var/lib/ringstead-compute/disks/layers"
    site.machine.until(f"test $({layers} | wc -l) -le 3")
    site.machine(layers)
    site.first(manual(BACKUPS_PAGE, "--new-server").replace("before-upgrade", "night-10"))
    await_write(site, "web2")
    assert dict(printed(site, "web2"))["D"] >= written
    site.first("ringstead server delete web2 --wait")


def use_the_ring(site: Site) -> None:
    """A guest on an overlay boots from the ring, and migrates there and back."""
    site.first.until("ringstead volume storage list | grep -w ring")
    site.first(manual("docs/start/first-server.md", "network create lan"))
    line = manual("docs/operation/ring-disks.md", "server create")
    site.first(line.replace("web --flavor small", "db --flavor mini") + " --network lan --zone z2 --wait")
    await_write(site, "db")
    for zone in ("z3", "z2"):
        site.first(f"ringstead server migrate db --zone {zone} --wait")
        await_write(site, "db")


def seal_the_firmware(site: Site) -> None:
    """A UEFI guest with a TPM on an encrypted disk starts twice. Its files are sealed or in memory.

    Emulated twice over, the firmware prints nothing in a quarter of an hour. So this only sees that its log is open.
    """
    site.first("ringstead volume ring set --encrypt")
    site.first("ringstead flavor create uefi --memory 128M --vcpus 1 --disk 64M")
    site.machine("systemctl set-property --runtime machine.slice CPUWeight=30")  # the firmware never idles
    hardware = "--firmware uefi --tpm --storage ring"
    site.first(f"ringstead server create vault --flavor uefi --image debian {hardware} --zone z2 --wait")
    folder = f"/var/lib/ringstead-compute/vms/{site.first.json('server show vault')['id']}"
    assert_sealed(site, folder)
    site.first("ringstead server stop vault --hard --wait")
    site.first("ringstead server start vault --wait")
    assert_sealed(site, folder)
    site.first("ringstead server log vault")
    assert_confined(site)
    site.first("ringstead server delete vault --wait")
    site.first("ringstead volume ring set --no-encrypt")
    site.machine.until("! pgrep -x swtpm && ! ls -d /dev/shm/ringstead-vm-*")
    site.machine("systemctl set-property --runtime machine.slice CPUWeight=100")


def assert_sealed(site: Site, folder: str) -> None:
    """The running guest with that folder has its keys and copies sealed, and its working files in memory."""
    site.machine(f"ls -lR {folder} {folder}/volatile/")
    for name in ("nvram.sealed", "tpm/state", "tpm/key"):
        assert site.machine(f"head -c 7 {folder}/{name}") == "RSSEAL1"
    for name, access in (("nvram", "660 libvirt-qemu"), ("console.log", "600 ringstead")):
        assert site.machine(f"realpath {folder}/{name}").startswith("/dev/shm/ringstead-vm-")
        assert site.machine(f"stat -L -c '%a %G' {folder}/{name}").strip() == access
    site.machine(f"for pid in $({QEMUS}); do ls -l /proc/$pid/fd; done | grep '/dev/shm/ringstead-vm-.*/nvram$'")
    site.machine("ls -l /proc/$(pgrep -x virtlogd)/fd | grep '/dev/shm/ringstead-vm-.*/console.log$'")
    site.machine("grep ringstead-tpm@ /proc/$(pgrep -x swtpm)/cgroup; pgrep -ax swtpm | grep -e --key")


def reinstall(site: Site) -> None:
    """The package replaces the disk service. The supervisor and the guest on the ring keep their processes."""
    kept, service = f"{MAIN_PID}; {QEMUS}", "pgrep --oldest -u ringstead -f 'serve ring-disks'"
    processes, old_service = site.machine(kept), site.machine(service)
    site.machine("dpkg -i dist/ringstead_new.deb; systemctl is-active ringstead")
    assert site.machine(kept) == processes
    assert site.machine(service) != old_service
    await_machine(site)
    await_write(site, "db")


def use_windows_hardware(site: Site) -> None:
    """A server with UEFI, a TPM and two CDs starts, has a CD changed, and migrates both ways. It has no system to boot."""
    make = "import pycdlib; iso = pycdlib.PyCdlib(); iso.new(); iso.write('cd.iso')"
    site.first(f'{PYTHON} -c "{make}"; for name in cd1 cd2; do ringstead image create $name cd.iso --wait; done')
    site.machine("systemctl set-property --runtime machine.slice CPUWeight=30")  # the firmware never idles
    hardware = "--os-type windows --firmware uefi-secure --disk-bus sata --nic-model e1000 --drivers cd1"
    site.first(f"ringstead server create win --flavor mini --image debian {hardware} --storage local --zone z2 --wait")
    site.machine("grep ringstead-tpm@ /proc/$(pgrep -x swtpm)/cgroup")
    site.first("ringstead server insert win cd2 --drivers --wait")
    for zone in ("z3", "z2"):
        site.first(f"ringstead server migrate win --zone {zone} --wait")
    assert site.first.json("server show win")["state"] == "active"
    assert_confined(site)
    site.first("ringstead server delete win --wait")
    site.machine.until("! pgrep -x swtpm")


def convert_an_image(site: Site) -> None:
    """qemu-img's sandbox is whole, and works under the restrictions of the node's unit."""
    script = """if True:
        from pathlib import Path
        from scheduler.images import qemu, sandbox
        assert sandbox.gaps() == []
        qemu.convert(Path("/var/tmp/image.qcow2"), "qcow2", Path("/var/tmp/image.vhd"), print)
    """
    unit = (CHECKOUT / "packaging/deb/ringstead.service").read_text().partition("[Service]")[2]
    settings = re.findall(r"^(?!Type|Exec|Restart|Runtime|WantedBy)\w+=.*", unit, re.MULTILINE)
    run = shlex.join(["systemd-run", "--pipe", "--wait", *(f"-p{each}" for each in settings), PYTHON, "-Ic", script])
    site.machine(f"qemu-img create -f qcow2 /var/tmp/image.qcow2 1M; {run}; grep conectix /var/tmp/image.vhd")


def check_the_pool(site: Site) -> None:
    """`pool check` finds the package's rules."""
    said = site.first(manual("docs/operation/libvirt-checks.md", "pool check"))
    assert re.search(r"ok +AppArmor on n2", said)


def read_the_drives(site: Site) -> None:
    """The upgrade has started the timer. smartctl reaches a drive from its sandbox, and another node shows that drive."""
    site.machine("systemctl is-active ringstead-drives.timer")
    site.machine.until("grep -q percentage_used /var/lib/ringstead-drives/nvme0n1.smartctl.json")
    site.first.until(f"ringstead drive list | grep -w n2 | grep -w {NVME_SERIAL}")


def reboot(site: Site) -> None:
    """Both guests shut down cleanly, start again by themselves, and find every record."""
    written = {server: await_write(site, server) for server in ("web", "db")}
    boot = site.machine("cat /proc/sys/kernel/random/boot_id").strip()
    site.machine(manual("docs/operation/guest-recovery.md", "reboot"), check=False)  # it may end the connection
    site.machine.until(f"grep -v {boot} /proc/sys/kernel/random/boot_id")
    site.machine("systemctl is-system-running --wait")
    await_machine(site)
    for server, number in written.items():
        await_write(site, server)
        boots = [line for line in printed(site, server) if line[0] != "W"]
        assert [(letter, count > number) for letter, count in boots] == [("C", True)]
    assert len(site.machine(QEMUS).split()) == 2


def remove_the_package(site: Site) -> None:
    """No process, unit or rule is left, and the keys are."""
    for server in ("web", "db"):
        site.first(f"ringstead server delete {server} --wait")
    site.first.until("ringstead node leave n2 --yes")
    site.machine(manual(PACKAGES_PAGE, "apt purge"))
    left = (
        "systemctl list-units --no-legend 'ringstead*'; grep -rsE 'ringstead/|ring-nbd' /etc/apparmor.d;"
        "pgrep -au ringstead; pgrep -a dnsmasq; ip netns; find /etc/systemd /usr/lib /usr/bin -maxdepth 3 -name 'ringstead*'"
    )
    assert site.machine(f"set +e; {left}") == ""
    site.machine("test -s /var/lib/ringstead/cluster.key; systemctl is-system-running")


def install_afresh(site: Site) -> None:
    """Without the files and the user that a purge keeps, the machine installs this release, joins as n4 and runs a guest."""
    site.machine("rm -rf /etc/ringstead /var/lib/ringstead*; userdel ringstead")
    install(site, site.machine)
    join(site, site.first("ringstead node token"))
    site.first.until(  # it is refused until the host's network agent has reported
        "ringstead server create new --flavor mini --image debian --storage local --network lan --zone z2 --wait"
    )
    await_write(site, "new")
    assert len(site.machine(QEMUS).split()) == 1


STEPS = (
    upgrade,
    use_the_ring,
    seal_the_firmware,
    reinstall,
    migrate_a_local_disk,
    snapshot_and_back_up,
    use_windows_hardware,
    convert_an_image,
    check_the_pool,
    read_the_drives,
    reboot,
    remove_the_package,
    install_afresh,
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The machine runs a guest with the last release."""
    built = Path(os.environ.get("RINGSTEAD_DEBIAN", "/nonexistent"))
    if not (built / "new.deb").exists():
        pytest.skip("needs root and a Debian machine: run `make suite NAME=debian`")
    with open_site(built, tmp_path_factory.mktemp("debian")) as made:
        join_with_the_last_release(made)
        yield made


@pytest.mark.parametrize("step", STEPS)
def test_step(site: Site, step: Callable[[Site], None]) -> None:
    """The step works, and AppArmor denies nothing."""
    try:
        step(site)
        assert_confined(site)
    except AssertionError:
        site.machine("journalctl -n 100; tail -n 30 /var/log/ringstead/{compute,ring-disks}.log", check=False)
        site.first("tail -n 30 /var/log/ringstead/controller.log", check=False)
        raise

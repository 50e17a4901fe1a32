"""Runs a command on Debian's own kernel, in an emulated machine that has this machine's files read-only and no NIC.

`python -m tests.networks.debian_kernel FOLDER` fetches the kernel. Its features are modules, and it has VLAN devices.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH
from scheduler.images.demo.build import copy_modules, module_files, pack_initramfs
from scheduler.images.demo.packages import Unpacked, download

EARLY_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")
INIT = """#!/busybox sh
/busybox mkdir -p /dev /proc /lower /changes /root /test
/busybox mount -t proc proc /proc
for module in /modules/*; do insmod "$module"; done
mount -t 9p -o trans=virtio,msize=512000,cache=loose,ro machine /lower
mount -t 9p -o trans=virtio test /test
mount -t tmpfs changes /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=/lower,upperdir=/changes/upper,workdir=/changes/work root /root
cp /test/init /root/init
exec switch_root /root /bin/sh /init
"""
SCRIPT = """export PATH={path}
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs run /run
ln -s /proc/self/fd /dev/fd; mkdir -p /lib/modules; mount --bind {modules} /lib/modules; mount -t tmpfs tmp /tmp
[ -e /sbin/modprobe ] || ln -s "$(command -v busybox)" /sbin/modprobe
ip link set lo up; cd {folder}; uname -r
{command}
echo "exit code $?"; echo o >/proc/sysrq-trigger; read -r never
"""


def build(folder: Path, scratch: Path) -> None:
    """`initrd` appears last."""
    tree = Unpacked.of(download(["linux-image-amd64", "busybox-static", "kmod"], scratch), scratch / "root")
    (kernel,) = tree.root.glob("boot/vmlinuz-*")
    version = kernel.name.removeprefix("vmlinuz-")
    tree.run("depmod", "-b", tree.root, version)
    copy_modules(module_files(tree, version, EARLY_MODULES), scratch / "early/modules")
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(tree.root / "lib/modules", folder / "modules", symlinks=True)
    shutil.copy(kernel, folder / "vmlinuz")
    (folder / "initrd").write_bytes(pack_initramfs(tree, scratch / "early", INIT))


def run_on(kernel: Path, command: Sequence[str], timeout_s: float) -> str:
    """The console's output. Its last lines have `exit code N`."""
    quoted = {"modules": shlex.quote(str(kernel.resolve() / "modules")), "folder": shlex.quote(str(Path.cwd()))}
    with tempfile.TemporaryDirectory() as shared:
        Path(shared, "init").write_text(SCRIPT.format(path=SYSTEM_PATH, command=shlex.join(command), **quoted))
        folders = (("machine", "/"), ("test", shared))
        options = "security_model=none,readonly=on,multidevs=remap"
        arguments = [
            *"qemu-system-x86_64 -accel tcg -cpu max -smp 2 -m 3072 -nodefaults -no-reboot -display none".split(),  # noqa: SIM905
            *("-serial", "stdio", "-kernel", str(kernel / "vmlinuz"), "-initrd", str(kernel / "initrd")),
            *("-append", "console=ttyS0 quiet panic=-1 mitigations=off"),
            *(each for tag, path in folders for each in ("-virtfs", f"local,path={path},mount_tag={tag},{options}")),
        ]
        done = subprocess.run(arguments, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s, check=False)
    return (done.stdout + done.stderr).decode(errors="replace")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made:
        build(Path(sys.argv[1]), Path(made))

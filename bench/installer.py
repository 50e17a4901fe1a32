"""The installer's write of an image, beside `curl | dd` in the same ramdisk from the same TLS server.

    python -m bench.installer [--mib 192] [--rounds 2] [--cpus 1]

Needs root, curl, QEMU and `build/metal/manifest.json`. Exits with 1 if the target is missed.

The machine has 1 GiB of memory. The installer's time runs from the reply with the order to the call that reports its end. So
it includes the checks before, the MD5, reading everything back, and the inspection afterwards. `dd` only syncs at its end.
"""

from __future__ import annotations

import argparse
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final, TextIO

from bench.endings import unwind_on_signals
from scheduler.formats.installer_protocol import Approval, Order, WriteImage
from scheduler.images.demo import packages
from scheduler.images.demo.packages import LIBRARIES, Unpacked, run
from scheduler.metal.image.ramdisk import add_program, pack
from tests.support.installer import BUILD, HOST, StandIn, from_kernel, qemu, stand_in, virtio_disk

SHARE_MIN: Final = 0.8
MIB: Final = 1 << 20
SPARSE_BYTES: Final = 20 << 30
_INIT: Final = "#!/bin/sh\necho ttyS1::respawn:/bin/sh >>/etc/inittab\nexec /init\n"


def _ramdisk_with_curl(folder: Path, server: StandIn) -> Path:
    """The additions come first, so that the ramdisk keeps its own libraries."""
    root = folder / "more"
    packages.make_root(root)
    (root / LIBRARIES).mkdir()
    add_program(Unpacked(Path("/")), "curl", root)
    server.authority.cert_pem.write_to_path(str(root / "ca.pem"))
    (root / "bench").write_text(_INIT)
    (root / "bench").chmod(0o755)
    (folder / "initrd").write_bytes(pack(Path("/bin/busybox"), root) + (BUILD / "initrd").read_bytes())
    return folder / "initrd"


def _image(file: Path, size_bytes: int, data_mib: int) -> Path:
    """Random data in pieces of 2 MiB, spread over the disk, with a boot sector."""
    generator = random.Random(1)
    with file.open("wb") as opened:
        opened.truncate(size_bytes)
        for at in range(0, size_bytes, size_bytes // (data_mib // 2)):
            os.pwrite(opened.fileno(), generator.randbytes(2 * MIB), at)
        os.pwrite(opened.fileno(), bytes(64) + b"\x55\xaa", 446)
    return file


def _install(server: StandIn, order: WriteImage) -> float:
    with server.changed:
        server.order, call_count = Order(str(len(server.calls)), write_image=order), len(server.calls)
    server.wait(lambda _: len(server.calls) > call_count)
    began = time.monotonic()
    if error := server.carry_out(server.order).report.error:
        sys.exit(error)
    return time.monotonic() - began


def _shell(line: TextIO, command: str) -> float:
    began = time.monotonic()
    line.write(f"set -o pipefail; {command}; echo ended=$?\n")
    line.flush()
    said = []
    while not (text := line.readline()).startswith("ended="):
        said.append(text or sys.exit("the machine has stopped"))
    if text.strip() != "ended=0":
        sys.exit("".join(said))
    return time.monotonic() - began


def measure(folder: Path, mib: int, round_count: int, cpu_count: int) -> bool:
    dense = _image(folder / "dense", mib * MIB, mib)
    sparse = _image(folder / "sparse.raw", SPARSE_BYTES, 64)
    run("qemu-img", "convert", "-f", "raw", "-O", "vpc", "-o", "force_size", sparse, folder / "sparse")
    options = ["-smp", str(cpu_count), "-serial", f"unix:{folder}/shell,server=on,wait=off"]
    for serial in ("ours", "theirs"):
        run("truncate", "-s", "21G", folder / serial)
        options += virtio_disk(folder / serial, serial)
    with stand_in(is_expired=False) as server, socket.socket(socket.AF_UNIX) as connection:
        options += from_kernel(f"{server.kernel_options()} rdinit=/bench", _ramdisk_with_curl(folder, server))
        with qemu(server, folder, options):
            server.wait(lambda call: call.inventory)
            connection.connect(str(folder / "shell"))
            line = connection.makefile("rw")
            order = WriteImage(Approval("ours"), server.offer(dense), "raw", mib * MIB)
            pipe = f"curl -sSf --cacert /ca.pem https://{HOST}:{server.ports[0]}/dense | dd of=/dev/vdb"
            ours, theirs = [], []
            for _ in range(round_count):
                _shell(line, "blockdev --setrw /dev/vdb")
                theirs.append(mib / _shell(line, f"{pipe} bs=4M iflag=fullblock oflag=direct conv=fsync"))
                ours.append(mib / _install(server, order))
                print(f"installer {ours[-1]:.1f} MiB/s, curl | dd {theirs[-1]:.1f} MiB/s", flush=True)
            sparse_s = _install(
                server, WriteImage(Approval("ours"), server.offer(folder / "sparse"), "vhd", SPARSE_BYTES)
            )
    os.truncate(folder / "ours", SPARSE_BYTES)
    run("qemu-img", "compare", "-f", "raw", "-F", "raw", sparse, folder / "ours")
    share = statistics.median(ours) / statistics.median(theirs)
    print(f"share: {share:.0%}; the target is {SHARE_MIN:.0%}")
    used_mib = (folder / "ours").stat().st_blocks * 512 / MIB
    print(f"20 GiB with 64 MiB of data: {sparse_s:.0f} s; the disk equals the image, and takes {used_mib:.0f} MiB")
    return share >= SHARE_MIN


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=192, help="size of the image without holes; an even number")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--cpus", type=int, default=1, help="processors of the machine")
    options = parser.parse_args()
    if os.geteuid() or not (BUILD / "manifest.json").exists():
        sys.exit("run this as root, after `make build/metal/manifest.json`")
    if not os.environ.get("RINGSTEAD_OWN_NETWORK"):
        os.environ["RINGSTEAD_OWN_NETWORK"] = "1"
        os.execvp("unshare", ["unshare", "--net", *sys.orig_argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="ringstead-bench-") as name:
        sys.exit(not measure(Path(name), options.mib, options.rounds, options.cpus))


if __name__ == "__main__":
    main()

"""`server import` to local storage, beside `qemu-img convert` of the same disk to qcow2 on the same file system.

    python -m bench.server_import [--gib 2] [--folder DIR]

Needs root, the packages of `ringstead up --hypervisor libvirt`, and room for three times the data. Exits with 1 if the
target is missed.

Half of the disk is empty, and the rest repeats a sample of this machine's libraries. qemu-img gets the OVA's VMDK unpacked,
and verifies no manifest. It cannot read a VMA, so it gets a raw file for that, and a qcow2 with zstd for the compressed one.
Both sync what they wrote, and start with their file out of the page cache. The import's time is that of the whole command.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from bench import exports
from bench.endings import unwind_on_signals
from bench.exports import CLUSTER, Content
from bench.systems.base import SystemFailed, await_lines
from bench.systems.ringstead import Ringstead
from scheduler.formats.zstd import zstd

SHARE_MIN: Final = 0.7
SAMPLE_CLUSTERS: Final = 512
"""More than the window of zstd, so that the repetition does not compress."""
WATCH_S: Final = 0.5


def sample_disk(data_bytes: int) -> Content:
    """Runs of data and of zeros, each as long as the sample."""

    def clusters() -> Iterator[bytes]:
        for path in sorted(Path("/usr/lib").glob("*/lib*.so.*")):
            data = b"" if path.is_symlink() else path.read_bytes()[: 8 * CLUSTER]
            yield from (data[end - CLUSTER : end] for end in range(CLUSTER, len(data) + 1, CLUSTER))

    sample = list(islice(clusters(), SAMPLE_CLUSTERS))
    indexes = (index for index in range(2 * data_bytes // CLUSTER) if not index & SAMPLE_CLUSTERS)
    return Content(2 * data_bytes, {index: sample[index % len(sample)] for index in indexes})


def cases(folder: Path, disk: Content) -> Iterator[tuple[Path, Path]]:
    """Each export, with the image that qemu-img gets instead."""
    ovf, vmdk = folder / "disk.ovf", exports.write_vmdk(folder / "disk.vmdk", disk)
    ovf.write_text(exports.descriptor([(vmdk.name, disk.size_bytes)]))
    manifest = exports.write_manifest(folder / "disk.mf", [ovf, vmdk])
    yield exports.write_ova(folder / "disk.ova", [ovf, manifest, vmdk]), vmdk

    raw, qcow2, vma, packed = (folder / f"disk.{ending}" for ending in ("raw", "qcow2", "vma", "vma.zst"))
    with raw.open("wb") as file:
        file.truncate(disk.size_bytes)
        for index, data in disk.clusters.items():
            os.pwrite(file.fileno(), data, index * CLUSTER)
    _run("qemu-img", "convert", "-cW", "-f", "raw", "-O", "qcow2", "-o", "compression_type=zstd", raw, qcow2)
    as_vzdump: dict[int, int] = {zstd.CompressionParameter.checksum_flag: 1, zstd.CompressionParameter.nb_workers: 2}
    with zstd.open(packed, "wb", options=as_vzdump) as compressed:
        compressed.writelines(exports.vma("name: web\nmemory: 256\n", {"virtio0": disk}))
    yield packed, qcow2

    with vma.open("wb") as file:
        file.writelines(exports.vma("name: web\nmemory: 256\n", {"virtio0": disk}))
    yield vma, raw


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(done.stderr.strip())


def timed(source: Path, *command: str | Path) -> tuple[float, int]:
    """The command's seconds, and the peak memory in MiB of the host's import process meanwhile. Deletes the source."""
    with source.open("rb") as file:
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    began_s, peak_mib = time.monotonic(), 0
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(_run, *command)
        while wait([running], WATCH_S).not_done:
            peak_mib = max(peak_mib, _worker_mib())
        running.result()
    seconds = time.monotonic() - began_s
    source.unlink()
    return seconds, peak_mib


def _worker_mib() -> int:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, IndexError):
            if b"server_import.worker\0" in (process / "cmdline").read_bytes():
                return int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0]) >> 10
    return 0


def compare(system: Ringstead, export: Path, image: Path, data_mib: int) -> bool:
    """Print both speeds; whether the import meets its target."""
    target, server = image.with_name("converted"), (sys.executable, "-m", "ringstead", "server")
    convert_s, _ = timed(image, "qemu-img", "convert", "-t", "writeback", "-O", "qcow2", image, target)
    target.unlink()
    import_s, peak_mib = timed(export, *server, "import", export, "--storage", "local", "--data", system.data)
    _run(*server, "delete", "web", "--wait", "--data", system.data)
    print(
        f"{export.name}: {data_mib / import_s:.0f} MiB/s in {peak_mib} MiB of memory; qemu-img from {image.name}: "
        f"{data_mib / convert_s:.0f} MiB/s; {convert_s / import_s:.0%}",
        flush=True,
    )
    return convert_s / import_s >= SHARE_MIN


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.server_import", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--gib", type=int, default=2, choices=range(1, 257), metavar="N", help="of data on the disk")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the hosts need root")
    unwind_on_signals()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed command is compiled
    with (
        tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder,
        Ringstead(Path(folder), "--hypervisor", "libvirt", "--xen", "--api") as system,
    ):
        await_lines(system.folder / "up.log", "Ringstead is up", 1)
        disk = sample_disk(arguments.gib << 30)
        met = [compare(system, *files, arguments.gib << 10) for files in cases(system.folder, disk)]
    print(f"target {'met' if all(met) else 'MISSED'}: {SHARE_MIN:.0%} of qemu-img's speed")
    return 0 if all(met) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SystemFailed as error:
        sys.exit(str(error))

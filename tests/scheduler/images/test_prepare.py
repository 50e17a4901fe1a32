"""Files that qemu-img wrote, whole and damaged."""

from __future__ import annotations

import bz2
import gzip
import lzma
import random
import subprocess
from pathlib import Path

import pytest

from scheduler.formats.zstd import zstd
from scheduler.images.formats import BadImage
from scheduler.images.prepare import Prepared, prepare
from scheduler.images.vhd import read_vhd
from scheduler.records.compute.templates import Template
from scheduler.records.types import Firmware
from tests.scheduler.first_boot.test_drive import run
from tests.scheduler.images.samples import DATA, DISK, ISO, MIB, unstreamable_vhds, vhd, xva

FORMATS = (
    "qcow2",
    "qcow2 -c",
    "qcow2 -o preallocation=metadata",
    "vmdk",
    "vmdk -o subformat=streamOptimized",
    "vpc -o force_size=on",
    "vhdx -o block_size=1M",
)
COMPRESSIONS = {"gzip": gzip.compress, "bzip2": bz2.compress, "xz": lzma.compress, "zstd": zstd.compress}


def converted(folder: Path, options: str, disk: bytes = DISK) -> bytes:
    """The disk in a format of qemu-img."""
    (folder / "in").write_bytes(disk)
    run("qemu-img", "convert", "-f", "raw", "-O", *options.split(), folder / "in", folder / "out")
    return (folder / "out").read_bytes()


def prepared(folder: Path, content: bytes, expected: str = "auto") -> Prepared:
    """Under a name that says nothing true."""
    (path := folder / "-my: dïsk,1.img").write_bytes(content)
    return prepare(path, folder, expected)


def contents(folder: Path, image: Prepared) -> list[bytes]:
    """Its disks as guests see them."""
    found = []
    for disk in image.disks:
        run("qemu-img", "convert", "-f", "vpc" if image.format == "vhd" else "raw", disk.path, folder / "seen")
        found.append((folder / "seen").read_bytes())
        assert disk.disk_bytes == len(found[-1])
    return found


@pytest.mark.parametrize("options", [*FORMATS, "raw", "vpc -o force_size=on,subformat=fixed"])
def test_every_format_gives_the_same_disk(options: str, tmp_path: Path) -> None:
    """Byte for byte, and of exactly its size."""
    image = prepared(tmp_path, converted(tmp_path, options))
    assert contents(tmp_path, image) == [DISK]
    assert (image.firmware, image.notes) == (Firmware.DEFAULT, ())


@pytest.mark.parametrize("options", FORMATS)
def test_a_truncated_image_is_refused(options: str, tmp_path: Path) -> None:
    """Wherever data is cut off, also inside the last cluster."""
    whole = converted(tmp_path, options).rstrip(b"\0")
    for length in (2000, len(whole) // 2, len(whole) - 1500):
        with pytest.raises(BadImage, match="truncated"):
            prepared(tmp_path, whole[:length])


@pytest.mark.parametrize("compression", COMPRESSIONS)
def test_compressed_files_are_unpacked_and_checked(compression: str, tmp_path: Path) -> None:
    """The format inside is detected, and a stream without its end is refused."""
    whole = COMPRESSIONS[compression](converted(tmp_path, "raw" if compression == "zstd" else "qcow2"))
    assert contents(tmp_path, prepared(tmp_path, whole)) == [DISK]
    with pytest.raises(BadImage, match="truncated"):
        prepared(tmp_path, whole[:-3])


@pytest.mark.parametrize("compression", COMPRESSIONS)
def test_frames_may_be_padded_and_have_a_trailer(compression: str, tmp_path: Path) -> None:
    """A trailer gets a note, but a later frame that is damaged or cut off is not taken for one."""
    noise = random.Random(3).randbytes(MIB + 4096)
    first, second = map(COMPRESSIONS[compression], (DATA, noise))
    image = prepared(tmp_path, first + bytes(8) + second + bytes(2 * MIB) + b"# signature", "raw")
    assert (image.disks[0].path.read_bytes() == DATA + noise, "11 bytes" in image.notes[0]) == (True, True)
    for rest in (b"?" + second[1:], second[:12] + b"\xff" * 20 + second[32:9000], second[:2]):
        with pytest.raises(BadImage, match="truncated"):
            prepared(tmp_path, first + rest, "raw")


def test_zstd_may_have_a_long_window_and_frames_to_skip(tmp_path: Path) -> None:
    """As `zstd --long=31` writes to a pipe, and as pzstd begins."""
    frame = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: 31})
    long, skipped = frame.compress(DATA) + frame.flush(), b"\x50\x2a\x4d\x18\x04\0\0\0size"
    for content in (long, skipped + zstd.compress(DATA[:9]) + skipped + zstd.compress(DATA[9:])):
        assert prepared(tmp_path, content, "raw").disks[0].path.read_bytes() == DATA


def test_a_qcow2_whose_vm_lost_power_is_read(tmp_path: Path) -> None:
    """Its reference counts are behind. Cut off in its tables or its data, it is still refused."""
    (tmp_path / "disk").write_bytes(DISK)
    run("qemu-img", "create", "-f", "qcow2", "-o", "lazy_refcounts=on", tmp_path / "vm", len(DISK))
    steps = ("-c", f"write -s disk 0 {len(DISK)}", "-c", "flush", "-c", "sigraise 9")
    subprocess.run(["qemu-io", "-t", "writeback", *steps, "vm"], cwd=tmp_path, capture_output=True, check=False)
    dirty = (tmp_path / "vm").read_bytes()
    assert dirty[79] == 1
    assert contents(tmp_path, prepared(tmp_path, dirty)) == [DISK]
    for length in (4 << 16, len(dirty) // 2):
        with pytest.raises(BadImage, match="truncated"):
            prepared(tmp_path, dirty[:length])


@pytest.mark.parametrize(
    "options",
    [
        "qcow2 -F vmdk -b {}/out",
        "qcow2 -o data_file={}/data",
        "vmdk -F vmdk -b {}/out",
        "vmdk -o subformat=monolithicFlat",
    ],
)
def test_an_image_that_names_another_file_is_refused(options: str, tmp_path: Path) -> None:
    """Although that file is there."""
    converted(tmp_path, "vmdk")
    run("qemu-img", "create", "-f", *options.format(tmp_path).split(), tmp_path / "child", len(DISK))
    with pytest.raises(BadImage, match=r"backing file|another file"):
        prepare(tmp_path / "child", tmp_path)


def test_what_is_no_whole_disk_is_refused(tmp_path: Path) -> None:
    """With what it is instead."""
    for content, cause in (
        (b"", "empty"),
        (b"<!doctype html><title>404</title>", "text"),
        (("id,name\r\n" * 200_000).encode("utf-16"), "text"),
        (gzip.compress(b"%PDF-1.7" + bytes(MIB)), "PDF"),
        (b"PK\x03\x04" + bytes(MIB), "zip"),
        (gzip.compress(gzip.compress(DATA)), "twice"),
        (DISK[: 2 * MIB], "truncated"),
        (ISO[:40_000], "truncated"),
        (bytes(MIB) + (b"conectix".ljust(63, b"\0") + b"\x04").ljust(512, b"\0"), "differencing"),
    ):
        with pytest.raises(BadImage, match=cause):
            prepared(tmp_path, content)


def test_any_bytes_can_be_a_raw_disk(tmp_path: Path) -> None:
    """Noise may be an encrypted disk and only gets a note; text, an ISO and half a disk pass when raw is asked for."""
    assert prepared(tmp_path, random.Random(2).randbytes(2_000_000)).notes
    for content in (b"text\n" * MIB, ISO, DISK[: 2 * MIB]):
        assert prepared(tmp_path, content, "raw").format == "raw"
    assert prepared(tmp_path, ISO).format == "iso"


@pytest.mark.parametrize("table", ["gpt", "dos"])
def test_a_disk_without_bios_code_needs_uefi(tmp_path: Path, table: str) -> None:
    """One that boots both ways keeps the default."""
    (path := tmp_path / table).write_bytes(bytes(4 * MIB))
    run("sfdisk", "--no-tell-kernel", path, given=f"label: {table}\n,,U\n".encode())
    assert prepared(tmp_path, converted(tmp_path, "qcow2", path.read_bytes())).firmware is Firmware.UEFI
    assert prepared(tmp_path, b"\xeb\x63" + path.read_bytes()[2:]).firmware is Firmware.DEFAULT


def test_an_xva_becomes_a_template(tmp_path: Path) -> None:
    """With its disks in device order, its firmware and UEFI variables, and no setting that reaches into a host."""
    run("qemu-img", "--version")
    image = prepared(tmp_path, zstd.compress(xva()))
    assert contents(tmp_path, image) == [DISK, DATA]
    assert image.firmware is Firmware.UEFI
    assert image.template == Template({"viridian": "true"}, {"EFI-variables": "Qm9vdA=="})


def test_an_xva_sets_only_what_concerns_its_guest(tmp_path: Path) -> None:
    """The vendor device and the TPM are kept; unknown keys, odd values and the backend of the UEFI variables are not."""
    run("qemu-img", "--version")
    platform = {"vtpm": "true", "videoram": "99999999", "viridian_x": "1", "vga": "std,romfile=/x", "device_id": "0002"}
    nvram = {"EFI-variables": "Qm9vdA==", "EFI-variables-backend": "other"}
    image = prepared(tmp_path, xva(platform=platform, NVRAM=nvram, has_vendor_device=True))
    kept = Template({"vtpm": "true", "device_id": "0002"}, {"EFI-variables": "Qm9vdA=="}, has_vendor_device=True)
    assert image.template == kept


def test_a_vhd_that_pools_cannot_stream_is_converted(tmp_path: Path) -> None:
    """The result holds the same disk and can be streamed; a file that can be streamed stays as it is."""
    run("qemu-img", "--version")
    assert prepared(tmp_path, vhd()).disks[0].path.read_bytes() == vhd()
    for what, content in unstreamable_vhds().items():
        image = prepared(tmp_path, content)
        assert read_vhd(image.disks[0].path).streams, what
        assert contents(tmp_path, image) == [DATA * 2], what


@pytest.mark.parametrize("at", [70, 512 + 50, -440])
def test_a_vhd_with_a_wrong_checksum_is_refused(tmp_path: Path, at: int) -> None:
    """In the header or in either footer."""
    damaged = bytearray(vhd())
    damaged[at] ^= 1
    with pytest.raises(BadImage, match="damaged"):
        prepared(tmp_path, bytes(damaged))


def test_a_damaged_xva_is_refused(tmp_path: Path) -> None:
    """Cut between disks, between chunks or inside one, with a changed byte, or of a guest that would not boot."""
    whole = xva()
    for content, cause in (
        (whole[: whole.index(b"Ref:3/00000000")], "truncated"),
        (whole[: whole.index(b"Ref:3/00000006")], "truncated"),
        (whole[:-100_000], "truncated"),
        (whole.replace(b"data\0", b"date\0"), "checksum"),
        (whole.replace(b"<struct>", b"<strukt>"), "does not describe"),
        (xva(domain_type="pv"), "paravirtualised"),
    ):
        with pytest.raises(BadImage, match=cause):
            prepared(tmp_path, content)


def test_a_missing_converter_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Raw disks need none, compressed or not."""
    qcow2 = converted(tmp_path, "qcow2")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert prepared(tmp_path, gzip.compress(DATA)).disks[0].path.read_bytes() == DATA
    with pytest.raises(BadImage, match="install the package"):
        prepared(tmp_path, qcow2)

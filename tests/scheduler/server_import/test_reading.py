"""Exports come out byte for byte, or are refused with one line. qemu-img writes or checks the VMDKs."""

from __future__ import annotations

import gzip
import os
import random
import subprocess
import tarfile
import tracemalloc
from contextlib import suppress

import pytest

from bench.exports import CLUSTER, Content, descriptor, vma, write_manifest, write_ova, write_vmdk
from scheduler.formats.zstd import zstd
from scheduler.server_import.describer import describe_confined
from scheduler.server_import.local_files import chunks, parts_of
from scheduler.server_import.machine import BadFile, sorted_notes
from scheduler.server_import.reading import describe, describe_packed, open_export

RAW = random.Random(1).randbytes(70_000).ljust(5 * CLUSTER, b"\0") + (b"x" + bytes(9000)) * 9
RAW = RAW.ljust(1 << 20, b"\0") + b"end" * 512
"""With holes inside clusters, and a last cluster that is not whole."""


def disks_of(file):
    """Of a path as the command reads it, or of bytes that arrive in odd pieces."""
    is_upload = isinstance(file, bytes)
    export = open_export(
        [file[i : i + 7001] for i in range(0, len(file), 7001)] if is_upload else chunks(parts_of(file))
    )
    disks = {disk.key: bytearray(disk.size_bytes) for disk in export.machine.disks}
    for extent in (each for batch in export.batches() for each in batch()):
        memoryview(disks[extent.key])[extent.offset : extent.offset + extent.size_bytes] = b"".join(extent.pieces)
    return list(disks.values())


def refused(file, words):
    with pytest.raises(BadFile, match=words) as error:
        disks_of(file)
    assert str(error.value).isprintable()


def qemu_img(*words):
    subprocess.run(["qemu-img", *words], check=True, capture_output=True)


@pytest.fixture
def raw(tmp_path):
    (tmp_path / "raw").write_bytes(RAW)
    return tmp_path / "raw"


@pytest.fixture
def vmdk(tmp_path):
    return write_vmdk(tmp_path / "my disk.vmdk", Content.of(RAW))


@pytest.fixture
def ovf(tmp_path, vmdk):
    (tmp_path / "web.ovf").write_text(descriptor([("my%20disk.vmdk", len(RAW))]))
    return tmp_path / "web.ovf"


@pytest.mark.parametrize("kind", ["with a footer", "streamOptimized", "monolithicSparse"])
def test_a_vmdk_is_read_whole_or_refused(ovf, vmdk, raw, kind):
    """It has what qemu-img finds in it. Wherever it is cut, no data goes missing unnoticed."""
    if " " not in kind:
        qemu_img("convert", "-O", "vmdk", "-o", f"subformat={kind}", raw, vmdk)
    qemu_img("compare", raw, vmdk)
    assert disks_of(ovf) == [RAW]
    for size_bytes in reversed(range(0, vmdk.stat().st_size, 4096 if kind == "monolithicSparse" else 512)):
        os.truncate(vmdk, size_bytes)
        with suppress(BadFile):
            assert disks_of(ovf) == [RAW]


def test_grains_lie_in_any_order(ovf, vmdk):
    """A sparse VMDK has them as its guest wrote them, also across grain tables."""
    qemu_img("create", "-f", "vmdk", vmdk, "33M")
    subprocess.run(["qemu-io", "-c", "write -qP 1 32M 1M", "-c", "write -qP 2 0 1M", vmdk], check=True)
    ovf.write_text(descriptor([(vmdk.name, 33 << 20)]))
    content = b"\2" * (1 << 20) + bytes(31 << 20) + b"\1" * (1 << 20)
    assert disks_of(ovf) == [content]
    write_vmdk(vmdk, Content.of(content))
    assert disks_of(ovf) == [content]


@pytest.mark.parametrize(("offset", "words"), [(1, "tables"), (6, "impossible grain"), (500, "unreadable data")])
def test_a_damaged_grain_is_found_without_a_manifest(ovf, vmdk, offset, words):
    """In its place as well as in its data."""
    data = bytearray(vmdk.read_bytes())
    data[CLUSTER + offset] ^= 1
    vmdk.write_bytes(data)
    refused(ovf, words)


@pytest.mark.parametrize(("place", "algorithm"), [(1, "SHA256"), (2, "SHA1"), (2, "SHA512")])
@pytest.mark.parametrize("tar_format", [tarfile.USTAR_FORMAT, tarfile.PAX_FORMAT])
def test_the_manifest_is_verified_wherever_it_is(ovf, vmdk, place, algorithm, tar_format):
    """VMware puts it second, and VirtualBox last."""
    files = [ovf, vmdk]
    files.insert(place, write_manifest(ovf.with_suffix(".mf"), files, algorithm))
    ova = write_ova(ovf.with_suffix(".ova"), files, tar_format)
    whole = ova.read_bytes()
    assert disks_of(ova) == disks_of(whole) == disks_of(gzip.compress(whole)) == disks_of(ovf) == [RAW]
    for changed, words in (
        (whole.replace(b"CID=1234", b"CID=4321"), "my disk.vmdk does not match"),
        (whole.replace(b">256<", b">512<"), "web.ovf does not match"),
        (whole[:100_000], "cut short"),
    ):
        ova.write_bytes(changed)
        refused(ova, words)
        refused(changed, words)


def unchecked(file):
    """What the plan for a path or an upload says is not checked."""
    head = file if isinstance(file, bytes) else b"".join(chunks(parts_of(file)))
    return sorted_notes(describe(head).notes).get("Not checked", [])


@pytest.mark.parametrize(
    ("descriptor_name", "manifest_name"),
    [("web (1).ovf", "web.mf"), ("web.ovf", "web (1).mf"), ("web (1).ovf", "web (1).mf"), ("web.xml", "WEB.MF")],
)
def test_the_manifest_is_verified_whatever_was_renamed(ovf, vmdk, descriptor_name, manifest_name):
    """The manifests of other exports in the folder do no harm, not even unreadable ones."""
    write_manifest(ovf.with_name(manifest_name), [ovf, vmdk])
    ovf.with_name("a.mf").write_text("Manifest-Version: 1.0")
    ovf.with_name("b.mf").write_text("SHA1(other.vmdk)= 00")
    ovf = ovf.rename(ovf.with_name(descriptor_name))
    assert (disks_of(ovf), unchecked(ovf)) == ([RAW], [])
    vmdk.write_bytes(vmdk.read_bytes().replace(b"CID=1234", b"CID=4321"))
    refused(ovf, "my disk.vmdk does not match")


def test_each_check_that_cannot_run_is_named(ovf, vmdk):
    """For a folder, an archive and an upload alike. An edited copy of the descriptor can still be imported."""

    def everywhere(*files):
        ova = write_ova(ovf.with_suffix(".ova"), files)
        assert unchecked(files[0]) == unchecked(ova) == unchecked(ova.read_bytes())
        assert disks_of(files[0]) == disks_of(ova.read_bytes()) == [RAW]
        return unchecked(ova)

    assert unchecked(ovf) == ["the files' checksums, because the export has no manifest"]
    (late,) = unchecked(write_ova(ovf.with_suffix(".ova"), [ovf, vmdk]).read_bytes())
    assert "unless a manifest after the disks lists them" in late
    listing = write_manifest(ovf.with_suffix(".mf"), [ovf])
    assert everywhere(ovf, listing, vmdk) == ["the checksum of my disk.vmdk, which the manifest does not list"]
    second = write_manifest(ovf.with_name("disks.mf"), [vmdk])
    assert everywhere(ovf, listing, second, vmdk) == []
    edited = ovf.with_name("edited.ovf")
    edited.write_text(ovf.read_text().replace(">256<", ">512<"))
    assert everywhere(edited, second, vmdk) == ["the checksum of edited.ovf, which the manifest does not list"]
    ovf.with_suffix(".cert").write_text("SHA256(web.mf)= 00")
    assert everywhere(ovf, listing, second, ovf.with_suffix(".cert"), vmdk) == ["the signature in web.cert"]
    write_manifest(listing, [ovf, vmdk], "MD5")
    refused(ovf, "the manifest uses MD5")


@pytest.mark.parametrize("place", [2, 3])
def test_a_signature_among_the_selected_files_is_named_once(ovf, vmdk, place):
    """The console packs it in the order of names, which is often after the disks."""
    files = [ovf, write_manifest(ovf.with_suffix(".mf"), [ovf, vmdk]), vmdk]
    files.insert(place, ovf.with_suffix(".cert"))
    files[place].write_text("SHA256(web.mf)= 00")
    head = write_ova(ovf.with_suffix(".ova"), files).read_bytes()
    machine = describe_packed(head, [each.name for each in files])
    assert sorted_notes(machine.notes).get("Not checked") == ["the signature in web.cert"]


def test_a_manifest_with_windows_paths_is_sent_with_plain_names(ovf, vmdk):
    """Hosts of release 0.4 would not find the disk in it, although the plan says that all is checked."""
    listing = write_manifest(ovf.with_suffix(".mf"), [ovf, vmdk])
    listing.write_text(listing.read_text().replace("(", "(C:\\export\\"))
    assert unchecked(ovf) == []
    assert b"(my disk.vmdk)" in b"".join(chunks(parts_of(ovf)))


def test_a_vma_says_when_its_data_has_no_checksum():
    """Zstandard's is optional."""
    plain = b"".join(vma("", {"sata0": Content.of(RAW)}))
    checked = zstd.compress(plain, options={zstd.CompressionParameter.checksum_flag: 1})
    files = plain, zstd.compress(plain), checked, gzip.compress(plain)
    assert [len(unchecked(each)) for each in files] == [1, 1, 0, 0]


def test_the_sandbox_gives_the_same_description(ovf, vmdk):
    """And the same refusal."""
    head = gzip.compress(write_ova(ovf.with_suffix(".ova"), [ovf, vmdk]).read_bytes())
    assert describe_confined(head) == describe(head)
    with pytest.raises(BadFile, match=r"my disk\.vmdk is missing"):
        describe_confined(gzip.decompress(head), [ovf.name])


def test_compressed_chunks_with_long_names(ovf, vmdk):
    """They are joined in the order of their numbers, and a blank disk needs no file."""
    name, packed = "ü" * 60, gzip.compress(vmdk.read_bytes())
    text = descriptor([(name, len(RAW)), ("", 1024)])
    ovf.write_text(text.replace("<File", '<File ovf:compression="gzip" ovf:chunkSize="30000"'))
    parts = [ovf.with_name(f"{name}.{index:09}") for index in range(3)]
    for index, part in enumerate(parts):
        part.write_bytes(packed[index * 30_000 :][:30_000])
    write_manifest(ovf.with_suffix(".mf"), parts)
    backwards = write_ova(ovf.with_suffix(".ova"), [*parts[::-1], ovf], tarfile.PAX_FORMAT)
    assert disks_of(ovf) == disks_of(backwards) == [RAW, bytes(1024)]
    assert unchecked(ovf)[-1] == f"any parts of {name} after the 3 that the manifest lists"
    refused(backwards.read_bytes(), "does not begin with an OVF descriptor")
    parts[1].unlink()
    refused(ovf, "a part of .* is missing")


@pytest.mark.parametrize("href", ["../a", "%2e%2e%2fa", "/srv/a", r"..\a", "C:a", "file:a", "http://example.invalid/a"])
def test_a_descriptor_names_only_its_neighbours(ovf, href):
    """No folder and no URL."""
    ovf.write_text(descriptor([(href, len(RAW))]))
    refused(ovf, "outside the export")


def test_nothing_else_leads_outside(ovf, vmdk, raw):
    """Not a VMDK's parent or extents, a link, an archive's path, or an XML entity."""

    def always_refused(words):
        ova = write_ova(ovf.with_suffix(".ova"), [ovf, vmdk])
        for file in (ovf, ova, ova.read_bytes()):
            refused(file, words)

    parent = vmdk.rename(vmdk.with_name("parent.vmdk"))
    refused(ovf, "my disk.vmdk is missing")
    refused(write_ova(ovf.with_suffix(".ova"), [ovf]).read_bytes(), "my disk.vmdk is missing")
    qemu_img("create", "-f", "vmdk", "-F", "vmdk", "-b", parent, vmdk)
    always_refused("names a parent disk")
    qemu_img("convert", "-O", "vmdk", "-o", "subformat=monolithicFlat", raw, vmdk)
    always_refused("names other files")
    vmdk.write_bytes(parent.read_bytes().replace(b"SPARSE", b"FLAT  "))
    always_refused("needs other files")
    vmdk.unlink()
    vmdk.symlink_to(parent.name)
    always_refused("is a link")
    refused(tarfile.TarInfo("../web.ovf").tobuf(), "path to the outside")
    ovf.write_text(f'<!DOCTYPE a [<!ENTITY b SYSTEM "{raw}">]><Envelope>&b;</Envelope>')
    refused(ovf, "DOCTYPE")


@pytest.mark.parametrize("pack", [bytes, gzip.compress, zstd.compress])
def test_a_vma_is_read_whole_or_refused(pack):
    """Its disks are mixed, and it may be compressed in several frames. Every cluster must come exactly once."""
    other = RAW[::-1] * 4
    header, first, last = vma("boot: order=sata1", {"sata0": Content.of(RAW), "sata1": Content.of(other)})
    assert disks_of(pack(header + first + last)) == disks_of(pack(header) + pack(first + last)) == [other, RAW]
    refused(pack(header + first), "cut short")
    refused(pack(header + first + last)[:-1], "cut short")
    refused(pack(header + first + first), "twice")
    refused(pack(header.replace(b"order", b"ORDER") + first + last), "header has a wrong checksum")
    refused(pack(header + first[:47] + b"\7" + first[48:] + last), "extent at byte 12,800")


def test_the_checksum_of_the_compression_counts():
    """It is all that protects a VMA's data."""
    plain = b"".join(vma("", {"sata0": Content.of(RAW)}))
    for packed in (gzip.compress(plain), zstd.compress(plain, options={zstd.CompressionParameter.checksum_flag: 1})):
        refused(packed[:30_000] + bytes([packed[30_000] ^ 1]) + packed[30_001:], "damaged")


def test_memory_does_not_grow_with_the_data():
    """A file that is a thousand times smaller than its content is still read a few MiB at a time."""
    disk = Content(128 << 20, dict.fromkeys(range(2048), b"x" * CLUSTER))
    frame = zstd.ZstdCompressor()
    packed = b"".join(map(frame.compress, vma("", {"sata0": disk}))) + frame.flush()
    tracemalloc.start()
    try:
        assert sum(each.size_bytes for batch in open_export([packed]).batches() for each in batch()) == disk.size_bytes
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("start", "words"),
    [
        (b"", "is empty"),
        (b"PK\3\4", "unpack it"),
        (b'.encoding = "UTF-8"\nconfig.version = "8"', "ovftool"),
        (b"QFI\xfb", "image create"),
        (b"\x89LZO\0", "lzop -d"),
        (zstd.compress(tarfile.TarInfo("./etc/vzdump/pct.conf").tobuf()), "container"),
    ],
    ids=["empty", "zip", "vmx", "qcow2", "lzo", "container"],
)
def test_other_files_are_named(start, words):
    """With what to do instead."""
    with pytest.raises(BadFile, match=words):
        describe(start)

"""Archives: limits, memory, white space and hostile input. tests/differential has what Swift shows as well."""

from __future__ import annotations

import bz2
import gzip
import tarfile
import tracemalloc
from dataclasses import replace
from typing import Any

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proxy.http.message import ClientDisconnected
from proxy.swift.app import SwiftApp
from proxy.swift.objects import tar_stream
from proxy.swift.objects.decompression import STEP_BYTES, BadArchive, Expanded
from proxy.swift.objects.tar_stream import EXTENDED_BYTES_MAX, GLOBAL_BYTES_MAX, TarStream
from tests.proxy.s3.body.test_form import Pieces
from tests.proxy.swift.conftest import SETTINGS, Body, Cloud
from tests.support.archives import entry, tar

COMPRESSORS = {"gzip": gzip.compress, "bzip2": bz2.compress}


def configure(cloud: Cloud, **changes: Any) -> None:
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, **changes), cloud.time)


async def extract(cloud: Cloud, body: bytes | Body, kind: str = "tar", **arguments: Any) -> dict[str, Any]:
    path = f"/v1/AUTH_science?extract-archive={kind}"
    return (await cloud.ask("PUT", path, body, accept="application/json", **arguments)).json()


async def files_of(body: Pieces | Expanded) -> list[tuple[bytes, bytes]]:
    archive, found = TarStream(body, 100, 1 << 20), []
    while file := await archive.next_file():
        content = b""
        while len(content) < 1 << 20 and (piece := await file.read()):
            content += piece
        found.append((file.name, content))
    return found


def header(name: str, size_bytes: int, kind: bytes = tarfile.REGTYPE) -> bytes:
    return entry(name, size=size_bytes, type=kind)[0].tobuf(tarfile.GNU_FORMAT)


@settings(max_examples=30)
@given(st.lists(st.binary(max_size=600), max_size=4), st.lists(st.integers(0, 9999), max_size=9), st.integers(0, 5000))
async def test_files_arrive_however_the_body_is_cut(contents: list[bytes], cuts: list[int], split: int) -> None:
    """Plain, and compressed as two streams."""
    files = [(f"{'ä' * 40 * number}{number}", content) for number, content in enumerate(contents)]
    plain = tar(*(entry(*file) for file in files))
    expected = [(name.encode(), content) for name, content in files]
    assert await files_of(Pieces(plain, cuts)) == expected
    for name, compress in COMPRESSORS.items():
        assert (
            await files_of(Expanded(Pieces(compress(plain[:split]) + compress(plain[split:]), cuts), name)) == expected
        )


@given(st.sampled_from([b"x", b"g", b"L", b"S", b"0"]), st.data())
async def test_odd_headers_raise_nothing_but_bad_archive(kind: bytes, data: st.DataObject) -> None:
    """Whatever an extended header says of sizes and holes."""
    keys = st.sampled_from(["size", "path", *(f"GNU.sparse.{key}" for key in ("map", "size", "major", "offset"))])
    values = st.sampled_from(["", "0", "1", "-1", "x", "9" * 30, "600", "5,1,0,1", "0,9999"])
    records = "".join(
        f"{len(k + v) + 6:03} {k}={v}\n" for k, v in data.draw(st.lists(st.tuples(keys, values)))
    ).encode()
    records += data.draw(st.binary(max_size=8))
    body = header("h", len(records), kind) + records + bytes(-len(records) % 512) + tar(entry("a", b"1\n0\n1\n"))
    try:
        files = await files_of(Pieces(body))
    except BadArchive as error:
        assert "\n" not in str(error)  # noqa: PT017 - either outcome is right
    else:
        assert len(files) <= 2


@pytest.mark.parametrize("compression", COMPRESSORS)
async def test_a_bomb_is_expanded_in_steps(compression: str) -> None:
    """Memory does not grow with what a body stands for."""
    body = Expanded(Pieces(COMPRESSORS[compression](bytes(16 << 20))), compression)
    total_bytes = 0
    tracemalloc.start()
    try:
        while piece := await body.read():
            total_bytes += len(piece)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert total_bytes == 16 << 20
    assert peak_bytes < 24 * STEP_BYTES  # most of it is bzip2's own


async def test_archives_beyond_a_limit(cloud: Cloud) -> None:
    """Each is refused by what its headers announce, before the bytes come."""
    configure(cloud, archive_entry_count_max=3, archive_container_count_max=1, archive_failure_count_max=2)
    damaged = bytearray(gzip.compress(tar("c/damaged")))
    damaged[-5] ^= 1
    for body, kind, message in (
        (header("h", 1 << 40, tarfile.XHDTYPE), "tar", f"longer than {EXTENDED_BYTES_MAX}"),
        (header("h", 0, tarfile.GNUTYPE_LONGNAME) * 600, "tar", f"longer than {EXTENDED_BYTES_MAX}"),
        (tar("c/x", pax_headers={"a": "b" * GLOBAL_BYTES_MAX}), "tar", f"longer than {GLOBAL_BYTES_MAX}"),
        (header("outside", 1 << 30), "tar", "belong to no stored file"),
        (tar("1", "2", "3", "4"), "tar", "more than 3 entries"),
        (gzip.compress(b"") * 1002, "tar.gz", "too many short gzip streams"),
        (bytes(damaged), "tar.gz", "invalid compressed data"),
        (tar("d/a", "e/a"), "tar", "More than 1 containers"),
    ):
        summary = await extract(cloud, body, kind)
        assert (summary["Response Status"], message in summary["Response Body"]) == ("400 Bad Request", True), summary
    injected = entry("c/injected", pax_headers={"SCHILY.xattr.user.meta.a": "1\r\nX-B: 2"})
    summary = await extract(cloud, tar(injected, "c/\udcff", "c/late"))
    assert summary["Errors"] == [["c/injected", "400 Bad Request"], ["c/%FF", "412 Precondition Failed"]]
    assert await cloud.names("c") == []


async def test_entries_that_are_not_stored_are_limited_by_those_that_are(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One file admits no million directories, and a damaged directory is still found."""
    monkeypatch.setattr(tar_stream, "SPARE_HEADER_BYTES", 100 * 512)
    file, folder = header("c/file", 0), header("c/folder", 0, tarfile.DIRTYPE)
    assert (await extract(cloud, (file + folder * 120) * 5))["Response Status"] == "201 Created"
    for skipped in (folder, header("outside", 0)):
        assert "too many entries" in (await extract(cloud, file + skipped * 300))["Response Body"]
    assert "bad checksum" in (await extract(cloud, file + b"d" + folder[1:]))["Response Body"]


async def test_a_file_that_is_too_large_or_cut_off_replaces_nothing(cloud: Cloud) -> None:
    """Also where the client goes away."""
    await cloud.put("c/o", b"before")
    body = tar(entry("c/o", bytes(3 << 20)), "c/next")
    summary = await extract(cloud, body[: 2 << 20])
    assert summary["Response Body"] == "Invalid Tar File: unexpected end of data"
    with pytest.raises(ClientDisconnected):
        await extract(cloud, Body(body[: 2 << 20], torn=True))
    configure(cloud, file_size_bytes_max=100)
    summary = await extract(cloud, body)
    assert (summary["Number Files Created"], summary["Errors"]) == (1, [["c/o", "413 Request Entity Too Large"]])
    assert (await cloud.ask("GET", "c/o")).body == b"before"


async def test_white_space_comes_between_files(cloud: Cloud) -> None:
    """After XML's declaration, and before the document."""
    configure(cloud, quiet_s_max=0)
    body = tar("a", "b", "c")
    text = (await cloud.ask("PUT", "c?extract-archive=tar", body, accept="application/json")).body
    assert (text[:8], orjson.loads(text)["Number Files Created"]) == (b"   \r\n\r\n{", 3)
    text = (await cloud.ask("PUT", "c?extract-archive=tar", body, accept="text/xml")).body
    assert text.startswith(b'<?xml version="1.0" encoding="UTF-8"?>\n  \r\n\r\n<extract>')


async def test_a_bucket_policy_judges_each_file(cloud: Cloud) -> None:
    """A denied prefix stays empty, for the owner too."""
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::c/kept/*"}
    await cloud.store.update_container(
        "AUTH_science", b"c", {"sys:policy": orjson.dumps({"Statement": [denial]}).decode()}
    )
    assert (await extract(cloud, tar("c/kept/a", "c/b")))["Errors"] == [["c/kept/a", "403 Forbidden"]]
    assert await cloud.names("c") == ["b"]

"""Archives that are unpacked on upload."""

from __future__ import annotations

import bz2
import gzip
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from tests.differential.both import Both
from tests.support.archives import entry, tar

JSON = "application/json"


def extract(both: Both, path: str, body: bytes | None, kind: str = "tar", **arguments: Any) -> None:
    both.ask("PUT", f"{path}?extract-archive={kind}", body, **{"accept": JSON, **arguments})


def test_formats_and_places(both: Both) -> None:
    """Each compression and each kind of tar, into the account, a container and a prefix."""
    long = "d/" + "ä" * 90 + "/" + "n" * 120
    others = [entry("d/dir", b"", type=tarfile.DIRTYPE), entry("d/link", b"", type=tarfile.SYMTYPE, linkname=long)]
    others += [entry("d/hard", b"", type=tarfile.LNKTYPE, linkname="top"), entry("d/unknown", type=b"Z")]
    files = ["top", "./d/a.txt", "//d/b.html", "d//c", "d/../e", entry("d/empty", b""), entry("d/big", b"x" * 700_001)]
    plain = tar(*others, *files, long)
    for kind, body in (("tar", plain), (".TAR.GZ", gzip.compress(plain)), ("tar.bz2", bz2.compress(plain))):
        for path in ("", "c", "new/", "c/pre%20fix//"):
            extract(both, path, body, kind, chunked=path == "c")
    extract(both, "c/gnu", tar(*others, long, format=tarfile.GNU_FORMAT))
    extract(both, "c/ustar", tar("p" * 140 + "/name", format=tarfile.USTAR_FORMAT))
    for path in ("c?format=json", "d?format=json", "new?format=json", "d/big", "c/pre%20fix/top"):
        both.ask("GET", path)
    for kind in ("", "zip", "gz", "tar.xz"):
        extract(both, "c", plain, kind, status=400)
    both.ask("POST", "c?extract-archive=tar", b"", status=204)
    both.ask("POST", "c/top?extract-archive=tar&bulk-delete", b"c/absent", status=200)
    both.ask("GET", "c/top?extract-archive=tar", status=200)


def test_metadata(both: Both) -> None:
    """The request's metadata and expiry, and each file's extended attributes."""
    gnu = {"SCHILY.xattr.user.mime_type": "text/x", "SCHILY.xattr.user.meta.Lunch": "ä", "SCHILY.xattr.user.no": "1"}
    bsd = {"LIBARCHIVE.xattr.user.mime_type": "text/y", "LIBARCHIVE.xattr.user.meta.both": "own"}
    entries = [entry("gnu", pax_headers=gnu), entry("bsd", pax_headers=bsd), "plain.txt"]
    entries.append(entry("long", pax_headers={"SCHILY.xattr.user.meta.a": "x" * 300}))
    entries.append(entry("name", pax_headers={"SCHILY.xattr.user.meta.ä": "x"}))
    body = tar(*entries, pax_headers={"SCHILY.xattr.user.meta.global": "all"})
    for headers in (
        {"x_object_meta_both": "request", "content_type": "application/x-tar", "x_delete_at": "4000000000"},
        {
            "x_delete_after": "1000",
            "etag": "0",
            "if_none_match": "*",
            "content_encoding": "x",
            "x_object_manifest": "c/",
        },
    ):
        extract(both, "c", body, **headers)
        for name in ("gnu", "bsd", "plain.txt", "name"):
            both.ask("GET", f"c/{name}")
    extract(both, "c", body, x_delete_at="1")


def test_summaries(both: Both) -> None:
    """Successes and failures in each format."""
    failing = tar("c/good", "c/" + "n" * 1300, "c/bad\udcff<", "k" * 257 + "/o", "c/last")
    for accept in (None, "*/*", "text/plain", JSON, "application/xml", "text/xml", "text/*", "text/xml;q=.1, */*;q=.2"):
        for body in (tar("c/a"), failing, tar(), tar("top")):
            extract(both, "", body, accept=accept)
    extract(both, "c", tar("a"), "tar&format=json", accept=None)
    for accept in ("image/png", "nonsense"):
        extract(both, "c", tar("never"), accept=accept, differs="Error pages", ignore=("body",))
        assert all(b"Response Status: 406 Not Acceptable" in answer.body for answer in both.answers)
    extract(both, "c", None, content_length=None, differs="Error pages", ignore=("Response Body",))
    both.ask("GET", "c")


def test_damage(both: Both) -> None:
    """What is no archive, and archives that are cut off."""
    body = tar("a", entry("b", bytes(range(256)) * 20), "last")
    for kind in ("tar", "tar.gz", "tar.bz2"):
        for broken in (b"", b"short", b"x" * 2000):
            extract(both, "c", broken, kind)
    extract(both, "c", gzip.compress(body), "tar.bz2")
    extract(both, "c", gzip.compress(b"1" * 600), "tar.gz")
    extract(both, "c", gzip.compress(body)[:10] + b"\xff" * 40, "tar.gz")
    extract(both, "c/no-trailer", gzip.compress(body)[:-8], "tar.gz")
    extract(both, "c/garbage", gzip.compress(body) + b"garbage", "tar.gz")
    extract(both, "c/no-end", body[:1024])
    extract(both, "c/padding", body[:600])
    extract(both, "c/cut", body[:3000], differs="Damaged archives")
    extract(both, "c/header", body[:1100], differs="Damaged archives")
    extract(both, "c/checksum", body[:1024] + b"X" + body[1025:], differs="Damaged archives")
    both.ask("GET", "c")
    extract(both, "d", gzip.compress(body[:1024]) + gzip.compress(body[1024:]), "tar.gz", differs="Damaged archives")


def test_sparse_files(both: Both, tmp_path: Path) -> None:
    """GNU tar's four ways to leave out holes."""
    with (tmp_path / "holes").open("wb") as file:
        for number in range(1, 8):
            file.seek(number * 16_384)
            file.write(b"%d" % number)
        file.truncate(150_000)
    (tmp_path / "after").write_bytes(b"after")
    for options in (["-Hgnu"], *(["-Hpax", f"--sparse-version={version}"] for version in ("0.0", "0.1", "1.0"))):
        command = ["tar", "-cS", "--hole-detection=raw", *options, "holes", "after"]
        extract(both, "c", subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout)
        assert both.ask("GET", "c/holes").body == (tmp_path / "holes").read_bytes()


def test_rights_and_quotas(both: Both) -> None:
    """Each file and each container is judged by itself."""
    body = tar("c/a", "open/a", "open/b", "absent/a")
    both.ask("PUT", "open", x_container_write=f"{both.other_project}:owner")
    extract(both, "", body, by="other")
    extract(both, "", body, by="guest")
    unauthorized = {"by": None, "differs": "Error pages", "ignore": ("Response Body",)}
    extract(both, "", body, **unauthorized)
    extract(both, "", body, x_auth_token="AUTH_tkwrong", **unauthorized)
    both.ask("POST", "c", x_container_read=".r:*,.rlistings", x_container_meta_quota_bytes="3")
    extract(both, "", body, by=None, differs="Archives without a right", ignore=("Response Body", "Errors"))
    extract(both, "", body)
    extract(both, "", body, by="root")
    both.ask("GET", "open")


def test_versioning(both: Both) -> None:
    """A file is a PUT like any other."""
    both.ask("PUT", "v", x_versions_enabled="true")
    both.ask("PUT", "s", x_versions_location="c")
    extract(both, "", tar("v/a", entry("v/a", b"two"), "s/a", entry("s/a", b"two")))
    both.ask("GET", "v?versions&format=json")
    both.ask("GET", "c")

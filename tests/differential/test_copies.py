"""COPY and X-Copy-From."""

from __future__ import annotations

import json
from typing import Any

from tests.differential.both import Both
from tests.differential.test_large_objects import PATHS, PIECES, TIMED, manifest, md5, names, put_segments, read

DATA = b"0123456789"
METADATA = {
    "content_type": "x/y; a=b",
    "x_object_meta_a": "1",
    "x_object_meta_b": "ü",
    "content_disposition": "inline",
    "content_encoding": "gzip",
    "cache_control": "no-cache",
    "x_delete_at": "4000000000",
}


def copies(both: Both, source: str = "c/o", query: str = "", **arguments: Any) -> None:
    """The same copy in both spellings, and what it has made."""
    both.ask("COPY", f"{source}{query}", destination="c/copy", **arguments)
    both.ask("PUT", f"c/copy{query}", x_copy_from=source, **arguments)
    both.ask("GET", "c/copy", ignore=TIMED)


def test_metadata_of_copies(both: Both) -> None:
    """The request's headers add to the source's, or replace them all."""
    both.put("c/o", DATA, **METADATA)
    for headers in (
        {},
        {"x_object_meta_a": "2", "x_object_meta_c": "3", "content_type": "a/b", "content_encoding": "br"},
        {"x_object_meta_a": "", "content_type": "", "content_disposition": ""},
        {"x_fresh_metadata": "true"},
        {"x_fresh_metadata": "yes", "x_object_meta_c": "3"},
        {"x_fresh_metadata": "no"},
        {"x_delete_at": "4000000001"},
        {"x_delete_after": "1000"},
        {"x_delete_at": "1"},
        {"x_detect_content_type": "true"},
        {"x_remove_object_meta_a": "x"},
        {"x_object_manifest": "c/o"},
        {"etag": "0" * 32},
        {f"x_object_meta_{number}": "v" for number in range(89)},
    ):
        copies(both, **headers)
    both.ask("COPY", "c/o", destination="c/o", x_object_meta_a="new", status=201)
    read(both, "c/o")


def test_ranges_and_conditions_of_copies(both: Both) -> None:
    """They are the source's."""
    both.put("c/o", DATA)
    for value in ("2-4", "-3", "10-", "4-2", "0-"):
        copies(both, range=f"bytes={value}")
    copies(both, range="bytes=2-4", etag=md5(b"234"))
    copies(both, range="bytes=2-4", etag=md5(DATA))
    both.ask(
        "COPY", "c/o", destination="c/parts", range="bytes=0-1,4-5", ignore=("etag",), status=201
    )  # a random boundary
    for value in (md5(DATA), "other", "*"):
        copies(both, if_match=value)
        both.ask("COPY", "c/o", destination="c/copy", if_none_match=value)
    both.ask("PUT", "c/new", x_copy_from="c/o", if_none_match="*", differs="Conditional copies", status=304)
    for value in ("Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"):
        copies(both, if_modified_since=value)
        copies(both, if_unmodified_since=value)


def test_names_of_copies(both: Both) -> None:
    """Source and destination are percent-encoded paths, and each way to be wrong has its status."""
    both.put("c/o")
    both.put("c/%C3%BC%20%25%3F")
    odd = ("/c/o", "c%2Fo", "c/%C3%BC%20%25%3F", "c/ü %25?", "c//o", "c/o/", "c/none", "none/o", "c/%00")
    for path in ("", "c", "c/", "/c/", "//c/o", "/", "c/" + "o" * 1025, "c" * 257 + "/o", *odd):
        both.ask("PUT", "c/copy", x_copy_from=path)
        both.ask("COPY", "c/o", destination=path)
    for account in ("", "a/b", "a%2Fb", both.account, both.account.replace("_", "%5F"), "AUTH_none"):
        both.ask("PUT", "c/copy", x_copy_from="c/o", x_copy_from_account=account)
        both.ask("COPY", "c/o", destination="c/copy", destination_account=account)
    both.ask("COPY", "c/o", status=412)
    both.ask("COPY", "c/o", destination="c/%FF", differs="Odd manifests and copies", status=500)
    both.ask("COPY", "c/o", b"body", destination="c/copy", x_copy_from="c/none", status=201)
    both.ask("PUT", "c/copy", b"body", x_copy_from="c/o", status=400)
    both.ask("PUT", "c/copy", b"", x_copy_from="c/o", chunked=True, status=201)
    both.ask("PUT", "c/copy", x_copy_from="c/o", content_length=None, status=201)
    both.ask("POST", "c/copy", x_copy_from="c/none", status=202)
    both.ask("COPY", "c", destination="c/copy")
    both.ask("OPTIONS", "c/o")
    both.ask("GET", "c?format=json")


def test_copies_between_accounts(both: Both) -> None:
    """Each side has its own rights, and a manifest's paths mean the account that holds it."""
    put_segments(both)
    manifest(both, status=201)
    theirs, grantee = f"/v1/{both.other_account}", f"{both.project}:owner"
    there = {"destination": "s/big", "destination_account": both.other_account}
    both.ask("PUT", f"{theirs}/s", by="other")
    both.ask("COPY", "s/a", status=403, **there)
    both.ask("COPY", "s/none", status=404, **there)
    both.ask("PUT", f"{theirs}/s/x", x_copy_from="s/none", x_copy_from_account=both.account, status=404)
    both.ask("PUT", f"{theirs}/s/x", by="other", x_copy_from="s/a", x_copy_from_account=both.account, status=403)
    both.ask("COPY", "s/a", by=None, status=401, **there)
    both.ask("POST", f"{theirs}/s", by="other", x_container_write=grantee)
    both.ask("COPY", "c/big", status=201, **there)
    manifest(both, PATHS[:1], status=201)
    both.ask("COPY", "c/big?multipart-manifest=get", status=400, **there)
    both.ask("POST", f"{theirs}/s", by="other", x_container_read=grantee)
    both.ask("COPY", "c/big?multipart-manifest=get", status=400, **there)
    both.put(f"{theirs}/s/a", PIECES["a"], by="other")
    both.ask("COPY", "c/big?multipart-manifest=get", status=201, **there)
    both.ask("PUT", "c/back", x_copy_from="s/big", x_copy_from_account=both.other_account, status=201)
    both.ask("DELETE", "s/a")
    read(both, f"{theirs}/s/big", by="other")


def test_copies_of_large_objects(both: Both) -> None:
    """As one object, as a manifest, and with a heartbeat."""
    put_segments(both)
    manifest(both, path="c/o", status=201, **METADATA)
    for query in ("", "?multipart-manifest=get", "?multipart-manifest=get&format=raw"):
        copies(both, query=query)
        copies(both, query=query, x_fresh_metadata="true", content_type="a/b")
        copies(both, query=query, etag="0" * 32)
    copies(both, range="bytes=8-12")
    copies(both, "s/a", "?multipart-manifest=get")
    copies(both, "s/a", "?multipart-manifest=put")
    both.put("c/list", json.dumps(PATHS))
    both.ask("COPY", "c/o?multipart-manifest=get", destination="s/a", status=400)
    for accept in (None, "application/json", "text/xml"):
        copies(both, query="?heartbeat=on", accept=accept)
        copies(both, "c/none", "?heartbeat=on", accept=accept)
    failing = {"destination": "c/x", "x_delete_at": "1", "accept": "application/json"}
    both.ask("COPY", "c/o?heartbeat=on", ignore=("Content-Type",), differs="Error pages", **failing)


def test_copies_and_manifests_with_links(both: Both) -> None:
    """A link is followed as a source and as a segment, and is deleted in its target's place."""
    put_segments(both)
    both.put("c/o", b"", x_symlink_target="s/b", x_object_meta_a="1")
    for query in ("", "?symlink=get"):
        copies(both, query=query)
        both.ask("GET", "c/copy?symlink=get")
        copies(both, query=query, x_fresh_metadata="true")
    manifest(both, [{"path": "c/o", "range": "1-2"}, *PATHS[:1]], status=201)
    both.put("c/link", b"", x_symlink_target="c/big")
    for query in ("", "?part-number=2", "?multipart-manifest=get&format=raw"):
        both.ask("GET", f"c/link{query}", ignore=TIMED)
    copies(both, "c/link", "?multipart-manifest=get")
    manifest(both, PATHS[:1], "c/both", x_symlink_target="s/a", status=400)
    both.ask("DELETE", "c/link?multipart-manifest=delete")
    names(both, "c", "s")


def test_copies_and_deletions_with_versions(both: Both) -> None:
    """`version-id` names the source of a copy, and the manifest that is deleted with its segments."""
    put_segments(both)
    both.ask("PUT", "v", x_versions_enabled="true", status=201)
    first, second = (manifest(both, [path], "v/o").headers["x-object-version-id"] for path in PATHS[:2])
    both.put("v/o", DATA)
    for query in ("", "&multipart-manifest=get", "&part-number=1"):
        copies(both, "v/o", f"?version-id={first}{query}")
    both.ask("COPY", "v/o", destination="v/copy", status=201)
    both.ask("DELETE", f"v/o?multipart-manifest=delete&version-id={first}")
    both.ask("DELETE", f"v/o?multipart-manifest=delete&async=yes&version-id={second}", status=204)
    manifest(both, PATHS[2:], "v/o", "&heartbeat=on")
    both.ask("DELETE", "v/o?multipart-manifest=delete")
    both.ask("POST", "?bulk-delete", "v/copy\nv/none")
    both.ask("GET", "v?versions&format=json", ignore=("hash", "x-container-bytes-used"), differs="Bytes of manifests")


def test_copies_and_deletions_with_an_archive(both: Both) -> None:
    """A copy archives what it replaces, and a bulk delete restores it."""
    both.ask("PUT", "v", x_versions_location="c", status=201)
    both.put("v/o", b"old")
    both.put("v/new", b"new")
    both.ask("COPY", "v/new", destination="v/o", status=201)
    both.ask("POST", "?bulk-delete", "v/o")
    assert both.ask("GET", "v/o").body == b"old"

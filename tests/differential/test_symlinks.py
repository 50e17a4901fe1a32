"""Symbolic links: making them, reading through them, rights, copies, large objects and versions."""

from __future__ import annotations

import hashlib
import hmac
import json
import time
from urllib.parse import quote

import pytest

from tests.differential.both import Both

DATA = b"0123456789"
ETAG = hashlib.md5(DATA).hexdigest()
EMPTY = hashlib.md5(b"").hexdigest()
TIMED = ("x-manifest-etag", "x-symlink-target-etag", "symlink_etag", "hash")
"""Where the MD5 of a manifest can stand, which has the times of its segments."""
MANIFEST_BYTES = {"differs": "Bytes of manifests", "ignore": (*TIMED, "x-container-bytes-used")}
OF_VERSIONS = "Symlinks and versions"
VERSION_ID = "x-object-version-id"


def link(both: Both, path: str, target: str, etag: str | None = None, *, status: int = 201, **more: object) -> None:
    both.ask("PUT", path, b"", x_symlink_target=target, x_symlink_target_etag=etag, status=status, **more)


def read(both: Both, path: str, status: int, **more: object) -> None:
    """GET and HEAD."""
    for method in ("GET", "HEAD"):
        both.ask(method, path, status=status, **more)


def read_link(both: Both, path: str, status: int = 200, **more: object) -> None:
    """The target, and the link itself."""
    read(both, path, status, **more)
    read(both, f"{path}?symlink=get", 200, **more)


def listed(both: Both, container: str = "c", **more: object) -> None:
    both.ask("GET", f"{container}?format=json", status=200, **more)


def manifest_etag(both: Both, path: str) -> tuple[str, str]:
    """Each side's own: the manifest holds the times of its segments."""
    both.ask("HEAD", path, status=200, ignore=TIMED)
    theirs, ours = both.answers
    return theirs.headers["x-manifest-etag"], ours.headers["x-manifest-etag"]


@pytest.fixture
def both(both: Both) -> Both:
    """With an object d/o."""
    both.ask("PUT", "d", status=201)
    both.put("d/o", DATA, content_type="text/x-target", x_object_meta_of="target")
    return both


def test_a_dynamic_link_reads_what_its_target_is_now(both: Both) -> None:
    """Before the target exists, while it does, after it has changed and after it is gone."""
    link(both, "c/l", "d/new", x_object_meta_of="link")
    read_link(both, "c/l", 404)
    for data in (DATA, b"", b"other"):
        both.put("d/new", data, content_disposition="inline")
        read_link(both, "c/l")
    for query in ("format=json", "format=xml", "", "format=json&delimiter=/", "format=json&path="):
        both.ask("GET", f"c?{query}", status=200)
    both.ask("HEAD", "c")
    both.ask("DELETE", "d/new", status=204)
    read(both, "c/l", 404)
    link(both, "c/l", "nowhere/o")
    read(both, "c/l", 404)
    link(both, "nowhere/l", "d/o", status=404)


def test_writes_act_on_the_link(both: Both) -> None:
    """POST changes it and redirects; DELETE and PUT leave the target alone."""
    for etag in (None, ETAG):
        link(both, "c/l", "d/o", etag, x_object_meta_a="1")
        both.ask("POST", "c/l", x_object_meta_b="2", content_type="text/x-link", status=307)
        both.ask("POST", "c/l?symlink=get", x_object_meta_c="3", status=307)
        both.ask("POST", "c/l", x_symlink_target="d/p", status=400)
        both.ask("POST", "c/l", x_symlink_target_etag="x", x_symlink_target_account="y", status=307)
        read_link(both, "c/l")
        listed(both)
        both.ask("PUT", "c/l", b"", x_symlink_target="d/p", if_none_match="*", status=412)
        both.ask("DELETE", "c/l", status=204)
        read(both, "c/l?symlink=get", 404)
    both.ask("POST", "c/missing", x_symlink_target="d/o", status=400)
    link(both, "c/l", "d/o")
    both.put("c/l", b"plain", x_symlink_target_etag="x", x_symlink_target_account="y")
    read_link(both, "c/l")
    read_link(both, "d/o")
    listed(both)


def test_headers_are_checked(both: Both) -> None:
    """Targets, accounts, ETags, bodies and content types."""
    for target in ("", "d", "d/", "/d/o", "%2Fd/o", "//", "d%2F"):
        link(both, "c/l", target, status=412)
    for account in ("", "a/b", "a%2Fb"):
        link(both, "c/l", "d/o", x_symlink_target_account=account, status=412)
    for target in ("c/l", "c%2F%6c"):
        link(both, "c/l", target, status=400)
    link(both, "c/l", "c/l", x_symlink_target_account=both.account, status=400)
    for etag in ("a;b", 'a"b', "a\\b", '"', f'W/"{ETAG}"'):
        link(both, "c/l", "d/o", etag, status=400)
    for etag in ("x", ETAG.upper(), "it's"):
        link(both, "c/l", "d/o", etag, status=409)
    for chunked in (False, True):
        both.ask("PUT", "c/l", b"x", x_symlink_target="d/o", chunked=chunked, status=400)
    both.ask("PUT", "c/l", b"x", x_symlink_target="bad", status=400)
    both.ask("PUT", "c/l", b"", {"etag": ETAG}, x_symlink_target="d/o", status=422)
    both.ask("PUT", "c/l", b"", {"etag": EMPTY}, x_symlink_target="d/o", chunked=True, status=201)
    for etag in (None, "", '""', f'"{ETAG}"'):
        for more in ({}, {"content_type": "a/b"}, {"x_detect_content_type": "true"}, {"x_symlink_target_bytes": "3"}):
            link(both, "c/l.txt", "d/o", etag, **more)
            both.ask("HEAD", "c/l.txt?symlink=get", status=200)
    for query in ("symlink=GET", "symlink=", "symlink=put", "symlink=get&multipart-manifest=get"):
        both.ask("GET", f"c/l?{query}", status=200)
    both.ask("PUT", "c", x_symlink_target="d/o", status=202)


@pytest.mark.parametrize("name", ["ü ☃", "a%2Fb", "a/b/", "/lead", "q?x=1&y#z", 'a;b="c",+', "../o", "new\nline"])
def test_names_are_percent_encoded(both: Both, name: str) -> None:
    """A target may be sent in any encoding, and is shown in one."""
    both.put(f"d/{quote(name)}", DATA)
    link(both, "c/l", quote(f"d/{name}", safe=""))
    link(both, "c/s", f"d/{quote(name)}", ETAG)
    read_link(both, "c/l")
    both.ask("GET", "c/s", status=200)
    both.ask("POST", "c/s", status=307)
    listed(both)


def test_odd_targets_lead_nowhere(both: Both) -> None:
    """Names that no object can have."""
    for target in ("d/%ff", "d/%00o", "%00versions%00d/o"):
        link(both, "c/l", target)
        read_link(both, "c/l", 412)
        link(both, "c/s", target, ETAG, status=412)
    for target in ("d/ü", "d/%zz", "d/a b"):
        link(both, "c/l", target)
        read_link(both, "c/l", 404)
        link(both, "c/s", target, ETAG, status=409)
    link(both, "c/l", "d/" + "o" * 1024)
    link(both, "c/l", "d/" + "o" * 1025, differs="A symlink to a name that is too long")


def test_a_static_link_insists_on_its_etag(both: Both) -> None:
    """When it is made and when it is read, also with conditions and ranges."""
    link(both, "c/l", "d/missing", ETAG, status=409)
    link(both, "c/l", "nowhere/o", ETAG, status=409)
    link(both, "c/l", "d/o", ETAG)
    read_link(both, "c/l")
    listed(both)
    both.ask("GET", "c?format=xml")
    both.put("d/o", b"changed")
    read_link(both, "c/l", 409)
    for more in ({"range": "bytes=0-1"}, {"range": "bytes=99-"}, {"if_none_match": "*"}, {"if_match": "x"}):
        both.ask("GET", "c/l", status=409, **more)
    both.ask("COPY", "c/l", destination="c/copy", status=409)
    both.ask("DELETE", "d/o")
    read(both, "c/l", 404)
    both.put("d/o", DATA)
    read(both, "c/l", 200)


def test_chains_have_two_links_at_most(both: Both) -> None:
    """Static and dynamic links in each order, and loops."""
    link(both, "c/d1", "d/o")
    link(both, "c/d2", "c/d1")
    link(both, "c/d3", "c/d2")
    link(both, "c/s1", "d/o", ETAG)
    link(both, "c/s2", "c/s1", ETAG)
    link(both, "c/s3", "c/s2", ETAG)
    link(both, "c/s4", "c/s3", ETAG, status=500, differs="A static symlink to a chain that is too long")
    link(both, "c/ds", "c/s1")
    link(both, "c/sd", "c/d1", ETAG, status=409)
    link(both, "c/sd", "c/d1", EMPTY)
    link(both, "c/ssd", "c/sd", EMPTY)
    link(both, "c/ss", "c/s1", EMPTY, status=409)
    link(both, "c/a", "c/b")
    link(both, "c/b", "c/a")
    for name, status in {
        "d2": 200,
        "d3": 409,
        "s2": 200,
        "s3": 409,
        "ds": 200,
        "sd": 200,
        "ssd": 409,
        "a": 409,
    }.items():
        read_link(both, f"c/{name}", status)
    listed(both)
    both.put("d/o", b"changed")
    read(both, "c/s2", 409)
    link(both, "c/late", "c/s1", ETAG, status=409)
    link(both, "c/s1", "d/o")
    read(both, "c/s2", 409)
    both.ask("DELETE", "d/o")
    read(both, "c/d2", 404)
    link(both, "c/late", "c/sd", EMPTY, status=409)


def test_conditions_and_ranges_are_the_targets(both: Both) -> None:
    """With `symlink=get` they are the link's."""
    link(both, "c/l", "d/o")
    past, future = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
    cases = [{"range": f"bytes={spec}"} for spec in ("2-4", "-3", "9-", "10-", "x", "0-1,4-5")]
    cases += [{header: etag} for header in ("if_match", "if_none_match") for etag in (ETAG, EMPTY, "*")]
    cases += [{header: date} for header in ("if_modified_since", "if_unmodified_since") for date in (past, future)]
    for more in cases:
        both.ask("GET", "c/l", **more)
        both.ask("HEAD", "c/l", **more)
        both.ask("GET", "c/l?symlink=get", **more)
    link(both, "c/l", "d/missing")
    read(both, "c/l", 404, if_none_match="*")
    both.ask("GET", "c/l", if_match="*")


def test_the_reader_needs_the_right_to_each_step(both: Both) -> None:
    """In one account and across two; the link's maker needs it only for a static link."""
    other = f"{both.other_project}:owner"
    theirs = f"/v1/{both.other_account}/c"
    both.ask("PUT", theirs, by="other", status=201)
    link(both, "c/l", "d/o")
    link(both, "c/dangling", "d/missing")
    link(both, "c/nowhere", "nowhere/o")
    link(both, f"{theirs}/l", "d/o", x_symlink_target_account=both.account, by="other")
    link(both, f"{theirs}/s", "d/o", ETAG, x_symlink_target_account=both.account, by="other", status=403)
    link(both, f"{theirs}/two", "c/l", x_symlink_target_account=both.account, by="other")
    read_link(both, f"{theirs}/l", 403, by="other")
    read(both, f"{theirs}/l", 200, by="root")
    both.ask("POST", "c", x_container_read=".r:*", x_container_write=other)
    for name in ("l", "dangling", "nowhere"):
        read_link(both, f"c/{name}", 403, by="other")
        read_link(both, f"c/{name}", 401, by=None)
    both.ask("COPY", "c/l", destination="c/copy", by="other", status=403)
    both.ask("POST", "c/l", by="other", status=307)
    both.ask("POST", "d", x_container_read=other)
    link(both, f"{theirs}/s", "d/o", ETAG, x_symlink_target_account=both.account, by="other")
    for path in ("c/l", f"{theirs}/l", f"{theirs}/s", f"{theirs}/two"):
        read_link(both, path, by="other")
    both.ask("POST", f"{theirs}/s", by="other", status=307)
    both.ask("GET", f"{theirs}?format=json", by="other", status=200)
    both.ask("POST", "c", x_container_read="")
    read(both, "c/l", 403, by="other")
    read(both, f"{theirs}/two", 403, by="other")
    for account in ("AUTH_nobody", "no prefix", ".ringstead"):
        link(both, "c/l", "d/o", x_symlink_target_account=quote(account))
        read_link(both, "c/l", 403)
    read(both, "c/l", 403, by="root")


def test_a_signed_url_reaches_as_far_as_its_key(both: Both) -> None:
    """A container's key stays in the container, an account's in the account, and neither makes links."""
    both.ask("POST", "", x_account_meta_temp_url_key="account")
    both.ask("POST", "c", x_container_meta_temp_url_key="container")
    theirs = f"/v1/{both.other_account}/c"
    both.ask("PUT", theirs, by="other", status=201)
    both.put(f"{theirs}/o", by="other")
    both.put("c/o", DATA)
    link(both, "c/near", "c/o")
    link(both, "c/far", "d/o")
    link(both, "c/foreign", "c/o", x_symlink_target_account=both.other_account)
    expires = int(time.time()) + 600

    def signed(method: str, name: str, key: str) -> str:
        path = f"/v1/{both.account}/c/{name}"
        signature = hmac.digest(key.encode(), f"{method}\n{expires}\n{path}".encode(), "sha256").hex()
        return f"{path}?temp_url_sig={signature}&temp_url_expires={expires}"

    for key, statuses in {"account": (200, 200, 401), "container": (200, 401, 401)}.items():
        for name, status in zip(("near", "far", "foreign"), statuses, strict=True):
            read(both, signed("GET", name, key), status, by=None)
        both.ask("GET", signed("GET", "near", key) + "&symlink=get", by=None, status=200)
        link(both, signed("PUT", "new", key), "d/o", by=None, status=400)
        both.ask("POST", signed("POST", "near", key), by=None, status=307)


def test_a_copy_takes_the_target_or_the_link(both: Both) -> None:
    """A copied link is checked for its new place, where a target without an account is another object."""
    theirs = f"/v1/{both.other_account}/c"
    both.ask("PUT", theirs, by="other", status=201)
    link(both, "c/l", "d/o", x_object_meta_of="link")
    link(both, "c/s", "d/o", ETAG)
    link(both, "c/named", "d/o", ETAG, x_symlink_target_account=both.account)
    for name in ("l", "s", "named"):
        for query in ("", "?symlink=get"):
            for more in ({}, {"x_fresh_metadata": "true"}, {"x_symlink_target": "c/s"}):
                both.ask("COPY", f"c/{name}{query}", destination="c/copy", **more)
                both.ask("GET", "c/copy?symlink=get", status=200)
            both.ask(
                "PUT", f"{theirs}/copy{query}", x_copy_from=f"c/{name}", x_copy_from_account=both.account, by="root"
            )
            both.ask("GET", f"{theirs}/copy", by="root")
            both.ask("GET", f"{theirs}?format=json", by="other", status=200)
    both.ask("COPY", "c/l?symlink=get", destination="d/o", status=400)
    both.ask("COPY", "c/l", destination="nowhere/o", status=404)
    both.ask("COPY", "c/l", destination="c/part", range="bytes=1-2", status=201)
    both.ask("COPY", "c/l", destination="c/l", status=201)
    read_link(both, "c/l")
    both.ask("DELETE", "d/o")
    both.ask("COPY", "c/s", destination="c/copy", status=404)
    both.ask("COPY", "c/s?symlink=get", destination="c/copy", status=409)
    listed(both)


def test_links_lead_to_large_objects(both: Both) -> None:
    """A static link names the ETag of the manifest, not that of the content."""
    both.put("d/p", b"abc")
    manifest = json.dumps([{"path": "d/o"}, {"path": "d/p"}])
    slo_etag = both.put("d/slo?multipart-manifest=put", manifest, content_type="a/slo").headers["etag"]
    both.put("d/dlo", b"own", x_object_manifest="d/o")
    link(both, "c/slo", "d/slo")
    link(both, "c/dlo", "d/dlo")
    link(both, "c/static-dlo", "d/dlo", ETAG, status=409)
    link(both, "c/static-dlo", "d/dlo", hashlib.md5(b"own").hexdigest())
    link(both, "c/static-slo", "d/slo", slo_etag, status=409, ignore=["body"])
    etags = manifest_etag(both, "d/slo")
    link(both, "c/static-slo", "d/slo", etags)
    link(both, "c/second", "c/static-slo", etags)
    for name in ("slo", "dlo", "static-slo", "static-dlo", "second"):
        read_link(both, f"c/{name}", ignore=TIMED)
        read(both, f"c/{name}?multipart-manifest=get", 200, ignore=["etag"] if "dlo" not in name else [])
        both.ask("GET", f"c/{name}", range="bytes=8-9", status=206, ignore=TIMED)
        both.ask("GET", f"c/{name}", if_none_match=slo_etag, ignore=TIMED)
        both.ask("GET", f"c/{name}?part-number=2", ignore=TIMED)
        for query in ("", "?multipart-manifest=get", "?symlink=get"):
            both.ask("COPY", f"c/{name}{query}", destination="c/copy", status=201)
            both.ask("GET", "c/copy", status=200, ignore=TIMED)
    listed(both, ignore=TIMED)
    assert tuple(answer.json()[-1]["symlink_etag"] for answer in both.answers) == etags
    listed(both, "d", **MANIFEST_BYTES)
    assert tuple(answer.json()[-1]["hash"] for answer in both.answers) == etags
    both.ask("PUT", "c/l?multipart-manifest=put", manifest, x_symlink_target="d/o", status=400)
    link(both, "c/mixed", "d/p", x_object_manifest="d/o")
    read_link(both, "c/mixed")
    both.put("d/slo?multipart-manifest=put", json.dumps([{"path": "d/p"}]))
    read(both, "c/static-slo", 409, ignore=["body"])
    for path in ("c/dlo?", "c/static-slo?", "c/slo?symlink=get&", "c/slo?"):
        both.ask("DELETE", f"{path}multipart-manifest=delete")
    listed(both, ignore=TIMED)
    listed(both, "d", **MANIFEST_BYTES)


def test_links_are_segments(both: Both) -> None:
    """A static large object reads their targets, with the reader's rights. A dynamic one lists them as empty."""
    both.put("c/seg1", b"abc")
    both.put("d/slo?multipart-manifest=put", json.dumps([{"path": "d/o"}]))
    link(both, "c/seg2", "d/o")
    link(both, "c/static", "d/o", ETAG)
    link(both, "c/nested", "d/slo")
    link(both, "c/dangling", "d/missing")
    link(both, "c/a", "c/b")
    link(both, "c/b", "c/a")
    for bad in ({"path": "c/dangling"}, {"path": "c/a"}, {"path": "c/seg2", "etag": EMPTY, "size_bytes": 0}):
        both.ask("PUT", "c/slo?multipart-manifest=put", json.dumps([bad, {"path": "c/seg1"}]), status=400)
    segments = [{"path": "c/seg2", "etag": ETAG, "size_bytes": 10}, {"path": "c/seg1"}]
    segments += [{"path": "c/static", "range": "1-2"}, {"path": "c/nested"}]
    both.put("c/slo?multipart-manifest=put&symlink=get", json.dumps(segments))
    read(both, "c/slo", 200, ignore=TIMED)
    both.ask("GET", "c/slo?multipart-manifest=get", status=200, ignore=["etag"])
    both.ask("GET", "c/slo", range="bytes=8-16", status=206, ignore=TIMED)
    both.ask("COPY", "c/slo", destination="c/copy", status=201)
    both.put("d/moved", b"abc")
    link(both, "c/seg1", "d/moved")
    both.ask("GET", "c/slo", status=200, ignore=TIMED)
    both.put("c/short?multipart-manifest=put", json.dumps(segments[:1]))
    both.ask("POST", "c", x_container_read=".r:*", x_container_write=f"{both.other_project}:owner")
    both.ask("GET", "c/short", by="other", status=409)
    both.ask("PUT", "c/theirs?multipart-manifest=put", json.dumps(segments[:1]), by="other", status=400)
    both.put("c/part1", b"abc")
    link(both, "c/part0", "d/o")
    both.put("c/dlo", b"", x_object_manifest="c/part")
    read(both, "c/dlo", 200)
    link(both, "c/part2", "d/o")
    both.put("c/part3", b"def")
    both.ask("GET", "c/dlo", differs="Symlinks among a dynamic large object's segments")
    both.put("d/o", b"changed")
    both.ask("GET", "c/short", status=409)
    both.ask("DELETE", "c/short?multipart-manifest=delete", status=200)
    both.ask("GET", "d/o", status=200)
    listed(both, **MANIFEST_BYTES)
    both.ask("DELETE", "c/slo?multipart-manifest=delete", status=200)
    listed(both)
    listed(both, "d", **MANIFEST_BYTES)


def test_links_expire_by_themselves(both: Both) -> None:
    """A read shows the target's time of expiry, and `symlink=get` the link's."""
    soon = int(time.time()) + 1000
    both.ask("POST", "d/o", x_delete_at=str(soon), status=202)
    link(both, "c/l", "d/o", ETAG, x_delete_at=str(soon + 1))
    read_link(both, "c/l")
    both.ask("POST", "c/l", x_delete_at=str(soon + 2), status=307)
    read_link(both, "c/l")
    both.ask("DELETE", "c/l", x_if_delete_at=str(soon), status=412)
    both.ask("DELETE", "c/l", x_if_delete_at=str(soon + 2), status=204)


def test_links_work_with_the_other_features(both: Both) -> None:
    """Web pages, quoted ETags, CORS, quotas and bulk deletes."""
    link(both, "c/index.html", "d/o")
    link(both, "c/dir/index.html", "d/o", ETAG)
    link(both, "c/dangling", "d/missing")
    both.ask("POST", "c", x_container_read=".r:*,.rlistings", x_container_meta_web_index="index.html")
    both.ask("GET", "c/", by=None)
    both.ask("POST", "d", x_container_read=".r:*")
    for path in ("c/", "c/dir/", "c/dir", "c/dangling", "c/index.html"):
        both.ask("GET", path, by=None)
    for container, value in (("d", "true"), ("c", "true"), ("d", "false")):
        both.ask("POST", container, x_container_rfc_compliant_etags=value)
        read_link(both, "c/dir/index.html")
    both.ask("POST", "c", x_container_meta_access_control_allow_origin="http://a.test")
    both.ask("GET", "c/index.html", origin="http://a.test")
    both.ask("POST", "d", x_container_meta_access_control_allow_origin="http://b.test")
    wider = ("access-control-expose-headers", "access-control-allow-credentials")
    both.ask("GET", "c/index.html", origin="http://b.test", differs="CORS answers", ignore=wider)
    both.ask("OPTIONS", "c/dangling", status=200)
    both.ask("POST", "c", x_container_meta_quota_bytes="0")
    link(both, "c/l", "d/o", ETAG)
    both.ask("PUT", "c/l", x_symlink_target="d/o", content_length=None, status=411)
    both.ask("POST", "?bulk-delete", "c/l\nc/dangling\n", accept="application/json", status=200)
    both.ask("GET", "d/o", status=200)
    listed(both)


def test_a_link_is_versioned_itself(both: Both) -> None:
    """Each version is read through, listed, copied, restored and deleted as a link."""
    both.ask("PUT", "v", x_versions_enabled="true", status=201)
    both.put("d/p", b"other")
    ids = [both.put("v/l", b"", x_symlink_target="d/o", x_object_meta_a="1").headers[VERSION_ID]]
    ids += [both.put("v/l", b"plain").headers[VERSION_ID]]
    ids += [both.put("v/l", b"", x_symlink_target="d/o", x_symlink_target_etag=ETAG).headers[VERSION_ID]]
    ids += [both.put("v/l", b"", x_symlink_target="d/p", x_symlink_target_account=both.account).headers[VERSION_ID]]
    read_link(both, "v/l")
    both.ask("POST", "v/l", x_object_meta_b="2", status=307)
    listed(both, "v")
    both.ask("GET", "v?versions", status=200)
    for version in ids:
        read(both, f"v/l?version-id={version}", 200)
        read(both, f"v/l?version-id={version}&symlink=get", 200)
        both.ask("COPY", f"v/l?version-id={version}&symlink=get", destination="c/copy", status=201)
        both.ask("GET", "c/copy?symlink=get", status=200)
        both.ask("PUT", f"v/l?version-id={version}", status=201)
        read(both, "v/l", 409 if version == ids[2] else 200, differs=OF_VERSIONS if version == ids[2] else "")
        listed(both, "v")
    both.ask("DELETE", "v/l", status=204)
    read(both, "v/l", 404)
    both.ask("DELETE", "d/o", status=204)
    read(both, f"v/l?version-id={ids[0]}", 404)
    both.ask("DELETE", f"v/l?version-id={ids[0]}", status=204)
    both.ask("GET", "v?versions", status=200)
    link(both, "v/l", "v/l", differs=OF_VERSIONS)


def test_a_versioned_object_looks_like_a_link_to_its_version(both: Both) -> None:
    """With `symlink=get`, by which `swift delete` decides that a large object's segments stay."""
    both.put("c/null", DATA)
    both.ask("POST", "c", x_versions_enabled="true", status=204)
    both.put("c/a%20b", DATA, content_type="a/b", x_object_meta_a="1", x_delete_after="1000")
    both.put("c/dlo", b"own", x_object_manifest="d/o")
    both.put("c/slo?multipart-manifest=put", json.dumps([{"path": "d/o"}]))
    for name in ("null", "a%20b", "dlo"):
        read(both, f"c/{name}?symlink=get", 200)
    read(both, "c/slo?symlink=get", 200, ignore=TIMED)
    for more in ({"range": "bytes=0-1"}, {"if_none_match": EMPTY}, {"if_match": ETAG}):
        both.ask("GET", "c/a%20b?symlink=get", **more)
    both.ask("POST", "c/a%20b", x_object_meta_b="2", status=202)
    read(both, "c/a%20b?symlink=get", 200)
    both.ask("COPY", "c/dlo?symlink=get", destination="d/copy", status=409)
    both.ask("DELETE", "c/dlo", status=204)
    read(both, "c/dlo?symlink=get", 404)


def test_a_link_leads_to_the_current_version(both: Both) -> None:
    """From another container, and from the same one."""
    both.ask("PUT", "v", x_versions_enabled="true", status=201)
    first = both.put("v/o", DATA).headers[VERSION_ID]
    for container in ("c", "v"):
        link(both, f"{container}/l", "v/o")
        link(both, f"{container}/s", "v/o", ETAG)
    link(both, "c/by-id", f"v/o?version-id={first}")
    link(both, "c/two", "c/l")
    internal = {"differs": OF_VERSIONS, "ignore": ("content-location", VERSION_ID)}
    for path in ("c/l", "c/s", "v/l", "v/s"):
        both.ask("GET", path, status=200, **internal)
    both.ask("GET", "c/by-id", status=404)
    both.ask("GET", "c/two", status=409, differs=OF_VERSIONS)
    both.put("v/o", b"newer")
    for container in ("c", "v"):
        both.ask("GET", f"{container}/l", status=200, **internal)
        both.ask("GET", f"{container}/s", status=409, differs=OF_VERSIONS, ignore=["body"])
    both.ask("DELETE", "v/o", status=204)
    for path in ("c/l", "c/s", "v/l", "v/s"):
        both.ask("GET", path, status=404)


@pytest.mark.parametrize("header", ["x-versions-location", "x-history-location"])
def test_a_link_is_archived_as_a_link(both: Both, header: str) -> None:
    """And a stack gives it back as one."""
    both.ask("PUT", "old", status=201)
    both.ask("PUT", "v", headers={header: "old"}, status=201)
    link(both, "v/l", "d/o", x_object_meta_a="1")
    link(both, "v/l", "d/o", ETAG)
    link(both, "v/l", "d/missing")
    both.put("v/l", b"plain")
    for row in both.ask("GET", "old?format=json", status=200).json():
        both.ask("GET", f"old/{quote(row['name'])}")
        both.ask("HEAD", f"old/{quote(row['name'])}?symlink=get", status=200)
    for _ in range(4):
        both.ask("DELETE", "v/l")
        both.ask("GET", "v/l")
        both.ask("GET", "v/l?symlink=get")
        listed(both, "v")
    link(both, "v/l", "d/o")
    both.ask("DELETE", "v/l", status=204)
    listed(both, "old")
    both.ask("GET", "d/o", status=200)

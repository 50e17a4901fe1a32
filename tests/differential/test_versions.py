"""X-Versions-Enabled: versions, delete markers, the null version, and their listings."""

from __future__ import annotations

import hmac
import json
import time
from functools import partial

import pytest

from tests.differential.both import Both

ID = "x-object-version-id"
BYTES = "x-container-bytes-used"
MISSING = "1600000000.00000"
REFUSED = {"differs": "Refusals with `version-id`", "ignore": ("etag", ID, "x-object-current-version-id")}
OF_TIMES = ("x-manifest-etag", "etag", "hash")
"""The MD5 of a manifest, which holds its segments' times."""
LATEST = "`is_latest`"


@pytest.fixture
def both(both: Both) -> Both:
    """With a container `v` that keeps versions."""
    both.ask("PUT", "v", x_versions_enabled="true", status=201)
    return both


def put(both: Both, path: str, *bodies: str, **headers: str) -> list[str]:
    """Store each body in turn; Swift's ids."""
    return [both.put(path, body, **headers).headers[ID] for body in bodies]


def look(both: Both, path: str = "v/o", ignore: tuple[str, ...] = ()) -> list[dict[str, str]]:
    """Compare an object and both listings of its container; Swift's versions."""
    container = path.partition("/")[0]
    both.ask("GET", path, ignore=ignore)
    both.ask("GET", f"{container}?format=json", ignore=ignore)
    return both.ask("GET", f"{container}?versions", status=200, ignore=ignore).json()


def test_the_header_enables_and_suspends(both):
    """Every spelling, on PUT and POST, before and after versions were kept."""
    both.ask("HEAD", "c")
    for value in ("false", "", "TRUE", "no", "1", "nonsense", "on"):
        both.ask("POST", "c", x_versions_enabled=value, status=204)
        both.ask("HEAD", "c")
    both.ask("PUT", "c", x_versions_enabled="false", x_container_meta_a="1", status=202)
    both.ask("POST", "c", x_remove_versions_enabled="x")
    both.ask("GET", "c")
    both.ask("POST", "missing", x_versions_enabled="true", status=404)
    both.ask("POST", "c", x_versions_enabled="true", by="other", status=403)
    both.ask("POST", "c", x_versions_enabled="true", by=None, status=401)
    both.ask("PUT", "off", x_versions_enabled="false", status=201)
    both.put("off/o")
    look(both, "off/o")
    both.ask("GET", f"off/o?version-id={MISSING}", status=400)


def test_overwrites_and_deletions_are_kept(both):
    """Each version is read by its id, and a marker is 404 with its id."""
    one, two = put(both, "v/o", "one", "three", content_type="text/plain", x_object_meta_a="1")
    look(both)
    for method in ("GET", "HEAD"):
        for version in (one, two, "null", "", MISSING):
            both.ask(method, f"v/o?version-id={version}")
    both.ask("GET", f"v/o?version-id={one}", range="bytes=1-", status=206)
    both.ask("GET", f"v/o?version-id={one}", range="bytes=9-", status=416)
    etag = both.ask("HEAD", "v/o").headers["etag"]
    for query in ("", f"?version-id={two}"):
        both.ask("GET", f"v/o{query}", if_none_match=etag, status=304)
        both.ask("GET", f"v/o{query}", if_match="other", status=412)
    marker = both.ask("DELETE", "v/o", status=204).headers[ID]
    look(both)
    both.ask("GET", f"v/o?version-id={marker}", status=404)
    both.ask("HEAD", f"v/o?version-id={marker}", status=404)
    both.ask("DELETE", "v/o", status=404)
    both.ask("DELETE", "v/never", status=404)
    both.ask("POST", "v/o", status=404)
    look(both)
    put(both, "v/o", "again")
    look(both)
    both.ask("HEAD", "v")


@pytest.mark.parametrize("container", ["v", "c", "missing"])
def test_odd_ids(both, container):
    """What is no id is 400, and so is any id without versioning."""
    both.put("v/o")
    both.put("c/o")
    for version in ("x", "-1", "1e3", "0", "12.5_ff", "1_2_3", "10000000000", "NULL", "%ff", "nan", "9999999999.9"):
        both.ask("GET", f"{container}/o?version-id={version}")
    for version in ("x", MISSING, "null"):
        for method in ("POST", "PUT", "HEAD", "DELETE"):
            both.ask(method, f"{container}/o?version-id={version}")
    both.ask("GET", f"{container}?versions")


def test_deleting_versions_uncovers_none(both):
    """Neither the current version's deletion nor a marker's brings an older version back."""
    one, two, three = put(both, "v/o", "1", "22", "333")
    both.ask("DELETE", f"v/o?version-id={two}", status=204)
    both.ask("DELETE", f"v/o?version-id={two}", status=404)
    look(both)
    both.ask("DELETE", f"v/o?version-id={three}", status=204)
    look(both)
    put(both, "v/o", "4444")
    marker = both.ask("DELETE", "v/o").headers[ID]
    both.ask("DELETE", f"v/o?version-id={marker}", status=204)
    look(both)
    both.ask("DELETE", "v", status=409)
    both.ask("DELETE", f"v/o?version-id={one}", status=204)
    put(both, "v/o", "55555")
    both.ask("DELETE", "v/o?version-id=null", status=204)
    both.ask("DELETE", "v/o?version-id=null", status=404)
    for row in look(both):
        both.ask("DELETE", f"v/o?version-id={row['version_id']}", status=204)
    assert not look(both)
    both.ask("DELETE", "v", status=204)
    both.ask("PUT", "v", status=201)
    both.ask("HEAD", "v")


def test_a_version_is_made_current(both):
    """PUT with an id adds no version, and a POST then changes that one."""
    one, two, three = put(both, "v/o", "1", "22", "333", x_object_meta_a="1")
    both.ask("PUT", f"v/o?version-id={one}", b"body", status=400)
    both.ask("PUT", f"v/o?version-id={one}", b"body", chunked=True, status=400)
    both.ask("PUT", f"v/o?version-id={one}", content_length=None, status=411)
    both.ask("PUT", f"v/o?version-id={one}", if_none_match="*", status=412, **REFUSED)
    for version in (one, one, two, three, one):
        both.ask("PUT", f"v/o?version-id={version}", status=201)
        look(both)
    both.ask("POST", "v/o", x_object_meta_b="2", content_type="text/x-new", status=202)
    both.ask("HEAD", f"v/o?version-id={one}")
    both.ask("HEAD", "v/o")
    both.ask("COPY", "v/o", destination="v/copy")
    both.ask("GET", "v/copy")
    both.ask("DELETE", f"v/o?version-id={two}", status=204)
    both.ask("DELETE", f"v/o?version-id={one}", status=204)
    look(both)
    both.ask("PUT", f"v/o?version-id={three}", b"", chunked=True, status=201)
    look(both)
    both.ask("DELETE", f"v/o?version-id={three}", status=204)
    look(both)
    marker = both.ask("DELETE", "v/copy").headers[ID]
    both.ask("PUT", f"v/copy?version-id={marker}", status=400, **REFUSED)


def test_an_object_from_before_gets_an_id(both):
    """It is `null` until it is overwritten, and then outlasts a suspension."""
    for name in ("o", "deleted", "left"):
        both.put(f"c/{name}", "before")
    look(both, "c/o")
    both.ask("POST", "c", x_versions_enabled="true")
    look(both, "c/o")
    both.ask("GET", "c/o?version-id=null", status=200)
    put(both, "c/o", "after")
    both.ask("DELETE", "c/deleted", status=204)
    rows = look(both, "c/o")
    deleted, old = rows[1]["version_id"], rows[-1]["version_id"]
    both.ask("GET", "c/o?version-id=null", status=404)
    both.ask("GET", f"c/o?version-id={old}", status=200)
    both.ask("DELETE", f"c/deleted?version-id={deleted}", status=204)
    both.ask("POST", "c", x_versions_enabled="false")
    both.put("c/o", "suspended")
    both.put("c/o", "suspended again")
    look(both, "c/o")
    both.ask("GET", f"c/o?version-id={old}", status=200)
    both.ask("POST", "c", x_versions_enabled="true")
    put(both, "c/o", "enabled")
    second = look(both, "c/o")[-3]["version_id"]
    both.ask("PUT", f"c/o?version-id={second}", status=201)
    look(both, "c/o")
    both.ask("DELETE", "c/left?version-id=null", status=204)
    look(both, "c/left")


def test_suspension(both):
    """Writes make the null version, deletions leave no marker, and ids go on working."""
    one, two = put(both, "v/o", "1", "22")
    both.ask("POST", "v", x_versions_enabled="false")
    look(both)
    for _ in range(2):
        both.ask("DELETE", "v/o")
        look(both)
    both.put("v/o", "null")
    both.ask("POST", "v/o", x_object_meta_a="1")
    look(both)
    both.ask("DELETE", f"v/o?version-id={two}", status=204)
    both.ask("DELETE", "v/o", status=204)
    look(both)
    both.ask("PUT", f"v/o?version-id={one}", status=201)
    look(both)
    both.put("v/other")
    both.ask("DELETE", f"v/o?version-id={one}", status=204)
    both.ask("DELETE", "v", status=409)
    both.ask("DELETE", "v/other", status=204)
    both.ask("DELETE", "v", status=204)


def test_listings(both):
    """Prefixes, delimiters, both markers, limits and both directions."""
    both.put("c/b-null")
    both.put("c/z/null")
    both.ask("POST", "c", x_versions_enabled="true")
    ids = {name: put(both, f"c/{name}", "1", "22", "333") for name in ("a", "a/x", "b", "d/e/f", "%C3%A4%20%25")}
    both.ask("DELETE", "c/a/x")
    queries = [
        *("", "=1", "&format=json", "&format=xml", "&format=plain", "&limit=0", "&limit=10001", "&limit=x"),
        *("&prefix=a", "&prefix=a/", "&prefix=none", "&prefix=%C3%A4", "&marker=a", "&marker=b", "&marker="),
        *("&delimiter=/", "&delimiter=/&prefix=d/", "&delimiter=/&marker=b", "&delimiter=-", "&delimiter=/e"),
        *("&delimiter=.", "&delimiter=7", "&version_marker=1", "&marker=a&version_marker=x"),
        *("&marker=a&version_marker=", "&marker=b-null&version_marker=null", "&limit=2", "&limit=8"),
        *(f"&marker=b&version_marker={version}" for version in (*ids["b"], MISSING)),
        *("&reverse=true", "&reverse=true&delimiter=/", "&reverse=true&prefix=a", "&reverse=true&marker=c"),
        *("&reverse=true&limit=3", "&reverse=true&limit=4", f"&reverse=true&marker=b&version_marker={ids['b'][2]}"),
    ]
    for query in queries:
        both.ask("GET", f"c?versions{query}")
    for query in ("marker=b&version_marker=null", f"reverse=true&marker=b&version_marker={ids['b'][0]}"):
        both.ask("GET", f"c?versions&{query}", differs=LATEST, ignore=["is_latest"])
    both.ask("GET", "c?versions&end_marker=b", differs="`end_marker` with `versions`")
    both.ask("GET", "c?versions&delimiter=/&marker=a/", differs="Paging versions by `delimiter`")
    for accept in ("text/plain", "application/xml", "application/json", "text/*, */*;q=0.1"):
        both.ask("GET", "c?versions&limit=1", accept=accept)
    for query in ("", "format=xml", "format=json&delimiter=/", "format=json&reverse=1&limit=3", "version_marker=1"):
        both.ask("GET", f"c?{query}")
    both.ask("HEAD", "c?versions")
    both.ask("GET", "c/%C3%A4%20%25")


def test_copies(both):
    """The id names the source, in either form of the request."""
    one, _ = put(both, "v/o", "1", "22", x_object_meta_a="1")
    both.ask("COPY", f"v/o?version-id={one}", destination="c/old", status=201)
    both.ask("PUT", f"c/also?version-id={one}", x_copy_from="v/o", status=201)
    both.ask("GET", "c/also")
    both.ask("COPY", "v/o", destination="c/new", status=201)
    both.ask("COPY", f"v/o?version-id={one}", destination="v/o", status=201)
    both.ask("COPY", "c/new", destination="v/o", status=201)
    for version in (MISSING, "null", "x"):
        both.ask("COPY", f"v/o?version-id={version}", destination="c/none")
    both.ask("PUT", f"v/o?version-id={one}", x_copy_from="c/new", status=400)
    look(both)


def test_refused_writes_add_no_version(both):
    """A wrong ETag, and a time of expiry in the past."""
    put(both, "v/o", "1")
    both.ask("PUT", "v/o", "2", etag="0" * 32, status=422)
    both.ask("PUT", "v/o", "chunks", chunked=True, status=201)
    look(both)
    both.ask("PUT", "v/o", "2", x_delete_at="1", status=400, differs="Refused writes with versions")


def test_acls_and_signed_urls(both):
    """ACLs allow listing and restoring versions, but not reading or deleting them by id."""
    one, two = put(both, "v/o", "1", "22")
    requests = [("GET", f"v/o?version-id={one}"), ("GET", "v?versions"), ("PUT", f"v/o?version-id={one}")]
    requests += [("DELETE", "v/o"), ("PUT", "v/o"), ("DELETE", f"v/o?version-id={two}")]
    guest = f"{both.other_project}:owner"
    for read, write in (("", ""), (guest, ""), ("", guest)):
        both.ask("POST", "v", x_container_read=read, x_container_write=write)
        for method, path in requests:
            both.ask(method, path, by="other", **REFUSED if method != "GET" and "?" in path else {})
    both.ask("POST", "v", x_container_read=".r:*", x_container_meta_temp_url_key="key")
    for method, path in requests:
        both.ask(method, path, by=None, **REFUSED if method != "GET" and "?" in path else {})
    both.ask("POST", "v", x_container_read="")
    expires = int(time.time()) + 600
    for method in ("GET", "PUT", "DELETE"):
        signature = hmac.new(b"key", f"{method}\n{expires}\n/v1/{both.account}/v/o".encode(), "sha256").hexdigest()
        for more in ("", f"&version-id={one}"):
            both.ask(method, f"v/o?temp_url_sig={signature}&temp_url_expires={expires}{more}", by=None)
    look(both)


def test_bulk_delete(both):
    """Each name gets a marker."""
    put(both, "v/o", "1")
    both.ask("POST", "?bulk-delete", "v/o\nv/never\n", accept="application/json", content_type="text/plain")
    both.ask("POST", "?bulk-delete", "v\n", accept="application/json", content_type="text/plain")
    look(both)


def test_large_objects(both):
    """Manifests are versions like others, and one is deleted with its segments by its id."""
    ask, compare = partial(both.ask, ignore=OF_TIMES), partial(look, both, ignore=(*OF_TIMES, BYTES))
    ids = []
    for name in ("a", "b"):
        both.put(f"c/{name}", name * 3)
        ids += put(both, "v/o?multipart-manifest=put", json.dumps([{"path": f"c/{name}"}, {"data": "eA=="}]))
    compare()
    for query in ("", "&multipart-manifest=get", "&part-number=2"):
        ask("GET", f"v/o?version-id={ids[0]}{query}")
    ask("PUT", f"v/o?version-id={ids[0]}", status=201)
    ask("GET", "v/o")
    ask("DELETE", f"v/o?multipart-manifest=delete&version-id={ids[0]}", accept="application/json")
    ask("GET", "c")
    compare()
    ask("PUT", f"v/o?version-id={ids[1]}", status=201)
    ask("DELETE", "v/o?multipart-manifest=delete", accept="application/json")
    compare()
    both.put("c/part1", "12")
    dynamic, _ = put(both, "v/dlo", "", x_object_manifest="c/part") + put(both, "v/dlo", "plain")
    both.ask("GET", f"v/dlo?version-id={dynamic}")
    put(both, "v/segment", "old", "new")
    both.put("c/slo?multipart-manifest=put", json.dumps([{"path": "v/segment"}]))
    both.put("c/dlo", "", x_object_manifest="v/segment")
    ask("GET", "c/slo")
    both.ask("GET", "c/dlo")


def test_a_time_of_expiry_is_not_the_versions(both):
    """Swift keeps it with the link, and does not show it."""
    (one,) = put(both, "v/o", "1", x_delete_after="1000")
    both.ask("HEAD", "v/o")
    both.ask("HEAD", f"v/o?version-id={one}")
    both.ask("POST", "v/o", x_delete_after="2000", status=202)
    both.ask("HEAD", "v/o")

"""X-Delete-At, X-Delete-After, X-If-Delete-At and X-Open-Expired."""

from __future__ import annotations

import json

from tests.differential.both import Both
from tests.support.waiting import until

LATER = "4000000000"
OPEN = {"X-Open-Expired": "true"}
OF_MANIFESTS = ("x-container-bytes-used",)


def expire(both: Both, *paths: str) -> None:
    """Let objects expire, and wait until both servers hide the last."""
    for path in paths:
        both.ask("POST", path, x_delete_after="2", x_object_meta_a="1", status=202)
    known = len(both.problems)
    until(lambda: both.ask("HEAD", paths[-1]).status == both.answers[1].status == 404, "expiry", poll_s=0.2)
    del both.problems[known:]


def test_times_of_expiry(both):
    """Odd numbers are taken or refused alike, on PUT and POST."""
    at = (LATER, "9999999999", "99999999999999", "0", "1", "-1", "", "soon", f"{LATER}.5", "4e9", "0x10", "4 0")
    after = ("600", "+600", "0600", "6_000", "99999999999999", "0", "-5", "", "1.5", "soon")
    both.put("c/o")
    for header, values in (("X-Delete-At", at), ("X-Delete-After", after)):
        for value in values:
            both.ask("PUT", "c/o", b"data", {header: value})
            both.ask("HEAD", "c/o")
            both.ask("POST", "c/o", headers={header: value})
    for value in (f"+{LATER}", f"00{LATER}", "4_000_000_000"):
        both.put("c/o", x_delete_at=value)
        both.ask("HEAD", "c/o")
    for at_value, after_value in ((LATER, "600"), ("soon", "600"), ("1", "600"), (LATER, "0"), (LATER, "")):
        both.ask("PUT", "c/o", b"data", x_delete_at=at_value, x_delete_after=after_value)
        both.ask("HEAD", "c/o")
    for method in ("PUT", "POST"):
        both.ask(method, "c/missing", x_delete_at="1")
        both.ask(method, "missing/o", x_delete_at="1")
        both.ask(method, "c/o", x_delete_at="1", by="other")
        both.ask(method, "c", x_delete_at="soon")
    both.ask("GET", "c/o", x_delete_at="soon")
    both.ask("DELETE", "c/o", x_delete_after="soon")


def test_what_keeps_the_time(both):
    """A copy does; a POST or PUT without it removes it."""
    both.put("c/o", x_delete_at=LATER)
    for headers in ({}, {"X-Fresh-Metadata": "true"}, {"X-Delete-After": "600"}, {"X-Delete-At": "1"}):
        both.ask("COPY", "c/o", headers=headers, destination="c/copy")
        both.ask("HEAD", "c/copy")
    for method, headers in (("POST", {}), ("PUT", {}), ("POST", {"X-Remove-Delete-At": "x", "X-Delete-At": LATER})):
        both.put("c/o", x_delete_at=LATER)
        both.ask(method, "c/o", headers=headers)
        both.ask("HEAD", "c/o")


def test_deleting_on_condition_of_the_time(both):
    """0 stands for no expiry, and a deleted object has none."""
    values = (LATER, f"{LATER}.000001", f"{LATER}.5", "4e9", f"{LATER}_0", f"{LATER}_1", "4000000001", "0")
    for value in (*values, "", "soon", "-1", "nan", "99999999999", "4_000_000_000"):
        both.put("c/o", x_delete_at=LATER)
        both.ask("DELETE", "c/o", x_if_delete_at=value)
        both.ask("HEAD", "c/o")
    both.put("c/plain", x_if_delete_at="soon")
    both.ask("POST", "c/plain", x_if_delete_at=LATER)
    both.ask("GET", "c/plain", x_if_delete_at=LATER)
    for path in ("c/plain", "c/plain", "c/never"):
        for value in (LATER, "soon", "0"):
            both.ask("DELETE", path, x_if_delete_at=value)
    both.ask("DELETE", "missing/o", x_if_delete_at=LATER)
    both.ask("DELETE", "c/o", x_if_delete_at="soon", by="other")
    both.ask("GET", "c")


def test_the_condition_where_versions_are_kept(both):
    """The right time deletes as without a condition."""
    both.ask("PUT", "old")
    settings = (("x-versions-enabled", "true"), ("x-history-location", "old"), ("x-versions-location", "old"))
    for name, (header, value) in zip("vhs", settings, strict=True):
        both.ask("PUT", name, headers={header: value})
        both.put(f"{name}/o", b"first")
        both.put(f"{name}/o", x_delete_at=LATER)
        both.ask("DELETE", f"{name}/o", x_if_delete_at=LATER)
        both.ask("GET", f"{name}/o")
        both.put(f"{name}/o", x_delete_at=LATER)
        differs = "`X-If-Delete-At` with `X-Versions-Location`" if name == "s" else ""
        both.ask("DELETE", f"{name}/o", x_if_delete_at="4000000001", differs=differs)


def test_expired_objects(both):
    """They are hidden but listed. X-Open-Expired reads them, and with POST rescues them."""
    names = ("read", "rescued", "kept", "deleted", "matched", "replaced", "segment", "d/1")
    for name in names:
        both.put(f"c/{name}", f"<{name}>")
    both.put("c/slo?multipart-manifest=put", json.dumps([{"path": "c/read"}, {"path": "c/segment"}]))
    both.put("c/dlo", b"", x_object_manifest="c/d/")
    both.put("c/link", b"", x_symlink_target="c/read")
    expire(both, *(f"c/{name}" for name in names))
    both.ask("GET", "c", ignore=OF_MANIFESTS, differs="Bytes of manifests")
    for value in (None, "true", "1", "YES", "false", "", "maybe"):
        for method in ("GET", "HEAD"):
            both.ask(method, "c/read", x_open_expired=value)
    both.ask("GET", "c/read", headers=OPEN, range="bytes=1-2", status=206)
    both.ask("GET", "c/read", x_backend_open_expired="true", x_backend_replication="true", status=404)
    for by in ("other", None, "root"):
        both.ask("GET", "c/read", headers=OPEN, by=by)
    for name in ("slo", "dlo", "link"):
        both.ask("GET", f"c/{name}")
        both.ask("GET", f"c/{name}", headers=OPEN, ignore=("x-manifest-etag",))  # the manifest holds times
    for headers in ({}, OPEN, OPEN | {"X-Delete-At": LATER}, OPEN | {"X-Fresh-Metadata": "true"}):
        both.ask("COPY", "c/read", headers=headers, destination="c/copy")
        both.ask("PUT", "c/copy", headers=headers, x_copy_from="c/read")
    both.ask("PUT", "c/slo2?multipart-manifest=put", json.dumps([{"path": "c/read"}]), OPEN)
    both.ask("POST", "c/rescued", x_delete_at=LATER, status=404)
    both.ask("POST", "c/rescued", headers=OPEN, x_delete_at="1", status=400)
    both.ask("POST", "c/rescued", headers=OPEN, x_delete_at=LATER, status=202)
    both.ask("POST", "c/kept", headers=OPEN, status=202)
    both.put("c/replaced", if_none_match="*")
    both.ask("DELETE", "c/deleted", headers=OPEN, status=404)
    both.ask("DELETE", "c/matched", x_if_delete_at=LATER, status=412)
    both.ask("HEAD", "c/matched", headers=OPEN)
    both.ask(
        "DELETE", "c/matched", x_if_delete_at=tuple(one.headers["x-delete-at"] for one in both.answers), status=204
    )
    for name in names:
        both.ask("GET", f"c/{name}")
        both.ask("HEAD", f"c/{name}", headers=OPEN)
    both.ask("GET", "c", ignore=OF_MANIFESTS, differs="Bytes of manifests")

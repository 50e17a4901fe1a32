"""Odd names, paths, methods and request heads."""

from __future__ import annotations

from urllib.parse import quote

import pytest

ODD_NAMES = (
    *(
        "a b",
        "a+b",
        "a%b",
        "a%2Fb",
        "a?b",
        "a#b",
        "a;b",
        "a&b=c",
        "a\\b",
        "a:b",
        "a\tb",
        "a\nb",
        " a",
        "a ",
        "\x01\x7f",
    ),
    *(".", "..", "...", "*", "~", "ü", "u\u0308", "☃\U0001f600", "\ufeff", "\uffff"),
)


def test_odd_names_of_objects(both):
    """They come back as they were given."""
    for name in (*ODD_NAMES, "/", "//a", "a//b", "a/", "a/../b", "./a"):
        both.put(f"c/{quote(name)}", name)
        both.ask("GET", f"c/{quote(name)}")
    both.ask("GET", "c")
    both.ask("GET", "c?format=json")


def test_odd_names_of_containers(both):
    """They come back as they were given."""
    for name in ODD_NAMES:
        both.ask("PUT", quote(name))
        both.ask("PUT", f"{quote(name)}/o", b"")
    both.ask("GET", "")


def test_how_paths_are_decoded(both):
    """Once, as a whole, and with bad escapes left as they are."""
    for path in (
        "c%2Fa",
        "c/b%2Fc",
        "%63/d",
        "c/e%",
        "c/f%zz",
        "c/g+h",
        "c/%2541",
        "c/ü",
        "c/i?",
        "c/j?a?b",
        "c/k|{}^`",
    ):
        both.ask("PUT", path, b"")
    for path in ("c/%00", "%00", "%00/o", "c/%FF", "%FF", "c/%ED%A0%80", "c/%C0%80", b"c/\xff"):
        both.ask("PUT", path, b"")
        both.ask("GET", path)
    both.ask("GET", "c")


def test_lengths_of_names(both):
    """At each limit and beyond it, counted in bytes."""
    for path in ("d" * 256, "d" * 257, "c/" + "o" * 1024, "c/" + "o" * 1025, "d" * 257 + "/o"):
        for method in ("PUT", "GET", "HEAD", "POST", "DELETE"):
            both.ask(method, path)
    for method in ("PUT", "GET", "POST"):
        both.ask(method, "/v1/AUTH_" + "a" * 252, by="root")
    both.ask("GET", "c/" + "o" * 20_000)
    both.ask("PUT", "%C3%BC" * 129, differs="Limits")


def test_paths_that_name_nothing(both):
    """Missing parts, doubled slashes and other versions."""
    account = both.account
    for path in ("/v1", "/v1/", "/v1//", "/v1//c", f"/v1/{account}//", f"/v1/{account}//o", f"/v1.0/{account}/c"):
        both.ask("GET", path)
        both.ask("PUT", path)
    for path in (f"/v2/{account}", f"/v1.1/{account}/c", f"//v1/{account}", "/info/"):
        both.ask("GET", path)
    for path in ("/", "/nothing", "/info/x"):
        both.ask("GET", path, differs="Other paths")
    for path in ("/v1/nobody", "/v1/nobody/c", "/v1/AUTH_", f"/v1/{account.lower()}", "/v1/.expiring_objects"):
        for by in ("owner", "root", None):
            both.ask("GET", path, by=by, differs="Other accounts" if by == "root" and "." not in path else "")


@pytest.mark.parametrize("path", ["", "c", "c/o", "none", "none/o"])
def test_methods(both, path):
    """Those that Swift does not have, with and without a token."""
    both.put("c/o")
    for method in ("OPTIONS", "PATCH", "TRACE", "MOVE", "REPLICATE", "UPDATE", "LICK", "GETorHEAD_base", "get"):
        both.ask(method, path)
        both.ask(method, path, by=None)
    both.ask("COPY", path)


def test_odd_request_heads(both):
    """Long lines, and headers that mean nothing here."""
    both.put("c/o")
    both.ask("GET", "c/o", x_long="v" * 8000)
    both.ask("GET", "c/o", x_long="v" * 20_000)
    both.ask("PUT", "c/o", x_long="v" * 20_000)
    both.ask("GET", "c/o", headers={f"X-{number}": "v" for number in range(300)})
    both.ask("GET", "c/o", x_auth_token=None, x_storage_token=both.tokens("owner"))
    both.ask("GET", "c/o", x_trans_id_extra="mine")
    assert all(answer.headers["x-trans-id"].endswith("-mine") for answer in both.answers)
    assert all(answer.headers["x-trans-id"] == answer.headers["x-openstack-request-id"] for answer in both.answers)
    both.ask("GET", "c/o", accept="text/html", accept_encoding="gzip", x_newest="maybe")


def test_info(both):
    """Every section and key that Swift announces is ours too, with the same value unless the manual says otherwise."""
    theirs = both.ask("GET", "/info", by=None, differs="Limits", ignore=["body"]).json()
    ours = both.answers[1].json()
    unequal = {
        f"{section}.{key}"
        for section, values in theirs.items()
        for key, value in values.items()
        if ours[section][key] != value
    }
    assert theirs.keys() <= ours.keys()
    limits = {"swift.max_request_line", "swift.max_file_size", "swift.max_header_size", "swift.extra_header_count"}
    assert unequal - {"swift.version"} == {"s3api.s3_acl", "s3api.max_upload_part_num"} | limits
    for method in ("HEAD", "OPTIONS", "PUT", "POST"):
        both.ask(method, "/info", by=None, ignore=["content-length"])
    both.ask("GET", "/info", by=None, origin="http://page.test", ignore=["body"])
    both.ask("GET", "/info?swiftinfo_sig=a&swiftinfo_expires=1", by=None, status=403)
    both.ask("GET", "/info?swiftinfo_expires=1", by=None, status=403)

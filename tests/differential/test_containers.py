"""Accounts, containers and their listings."""

from __future__ import annotations

from urllib.parse import quote

import pytest

MISSING = "Missing accounts"
NAMES = ("a", "a-b", "a/", "a/b", "a/b/", "a/b/c", "a/c", "a0", "b--c--d", "b--e", "dir/x y", "z", "ü/☃", "<&>\"'")
QUERIES = (
    *("", "limit=2", "limit=0", "limit=-1", "limit=x", "limit=", "limit=10000", "limit=10001", "limit=1&limit=2"),
    *("marker=a", "marker=a0&limit=1", "marker=zz", "end_marker=a0", "marker=a&end_marker=b", "marker=b&end_marker=a"),
    *("prefix=a", "prefix=b--", "prefix=none", "prefix=%C3%BC", "prefix=a&marker=0", "prefix=b&end_marker=z"),
    *("delimiter=-", "delimiter=--", "delimiter=--&prefix=b--", "delimiter=-&marker=a-", "delimiter=-&marker=a-b"),
    *("delimiter=-&limit=2", "delimiter=%C3%BC", "delimiter=a", "delimiter=-&prefix=b-", "delimiter=-&end_marker=b--d"),
    *("reverse=true", "reverse=on&limit=2", "reverse=no", "reverse=1&marker=b", "reverse=1&end_marker=b"),
    *(
        "reverse=1&marker=z&end_marker=a",
        "reverse=1&prefix=a",
        "reverse=1&delimiter=-",
        "reverse=1&delimiter=-&marker=b-",
    ),
    *("prefix=%FF", "marker=%FF", "end_marker=%FF", "delimiter=%FF", "format=%FF", "limit=%FF", "unknown=%FF"),
    *("prefix=%00", "marker=%00", "marker=a%00", "prefix=dir/x+y", "prefix=a;limit=1", "LIMIT=1", "&&=&"),
)
PATH_QUERIES = (
    *("delimiter=/", "delimiter=/&prefix=a/", "delimiter=/&prefix=a", "delimiter=/&marker=a/", "delimiter=/&reverse=1"),
    *("delimiter=/&prefix=a/&reverse=1", "delimiter=/&marker=a/b", "delimiter=/&prefix=a/b/", "delimiter=/&limit=3"),
    *(
        "path=a",
        "path=a/",
        "path=a//",
        "path=a/b",
        "path=none",
        "path=/",
        "path=a&limit=1",
        "path=a&marker=a/b",
    ),
    *("path=a&prefix=z", "path=a&delimiter=b", "path=%FF"),
)


def test_a_containers_life(both):
    """It is deleted only while it is empty, and returns without its metadata."""
    for method in ("GET", "HEAD", "POST", "DELETE"):
        both.ask(method, "d", status=404)
    both.ask("PUT", "d", x_container_meta_a="1", status=201)
    both.ask("PUT", "d", x_container_meta_b="2", status=202)
    both.ask("PUT", "d/", b"a body", status=202)
    both.put("d/o")
    both.ask("HEAD", "d")
    both.ask("DELETE", "d", status=409)
    both.ask("DELETE", "d/o")
    both.ask("DELETE", "d/", status=204)
    both.ask("PUT", "d/o", b"", status=404)
    both.ask("PUT", "d", status=201)
    both.ask("GET", "d")


@pytest.mark.parametrize(("kind", "path"), [("Container", "c"), ("Account", "")])
def test_metadata_is_merged(both, kind, path):
    """An item stays until it is emptied or removed, and the limits count what is there already."""
    item, removal = f"X-{kind}-Meta-", f"X-Remove-{kind}-Meta-"
    for headers in (
        {item + "A": "1", item + "B": "2"},
        {item + "C": "3"},
        {item + "A": ""},
        {removal + "B": "x"},
        {removal + "C": ""},
        {removal + "D": "x", item + "D": "4"},
        {removal + "Never": "x"},
        {f"{item}{number}": "v" for number in range(60)},
        {f"{item}{number}": "v" for number in range(60, 120)},
        {f"{item}{number}": "" for number in range(60)},
        {f"{item}{number}": "v" * 250 for number in range(10)},
        {f"{item}{number}": "v" * 250 for number in range(10, 20)},
    ):
        both.ask("POST", path, headers=headers)
        both.ask("HEAD", path)


def test_pages_of_a_container(both):
    """Every parameter, alone and with others."""
    for name in NAMES:
        both.put(f"c/{quote(name)}", name)
    for query in (*QUERIES, *PATH_QUERIES):
        both.ask("GET", f"c?{query}")
    for query in ("", "delimiter=/", "prefix=none", "path=a"):
        both.ask("GET", f"c?format=json&{query}")
        both.ask("GET", f"c?format=xml&{query}")
    for query in ("path=", "path=a&reverse=1"):
        both.ask("GET", f"c?{query}", differs="Listings by `path`")
    for query in ("limit=10001", "prefix=%FF", "limit=1"):
        both.ask("HEAD", f"c?{query}")


def test_pages_of_an_account(both):
    """The same parameters."""
    for name in NAMES:
        both.ask("PUT", quote(name.replace("/", "-")))
    for query in (*QUERIES, "path=a"):
        both.ask("GET", f"?{query}")
    for query in ("", "delimiter=-", "prefix=none"):
        both.ask("GET", f"?format=json&{query}")
        both.ask("GET", f"?format=xml&{query}")


@pytest.mark.parametrize("path", ["c", "empty", ""])
def test_the_format_of_a_listing(both, path):
    """`format` goes before Accept."""
    both.put("c/o")
    both.ask("PUT", "empty")
    for method in ("GET", "HEAD"):
        for wanted in ("json", "JSON", "xml", "plain", "yaml", ""):
            both.ask(method, f"{path}?format={wanted}", accept="application/xml")
    for accept in (
        *(
            "application/json",
            "application/xml",
            "text/xml",
            "text/plain",
            "*/*",
            "text/*",
            "application/*",
            "text/html",
        ),
        *("text/plain;q=0.5, application/json", "text/xml, application/json", "", "nonsense"),
        *("application/json; charset=utf-8", "application/json;q=x", "text/html, */*;q=0.1"),
        *("application/json;q=0.1;q=0.2", "application/json;q=2", "*/*, application/json"),
    ):
        both.ask("GET", path, accept=accept)
    for accept in ("application/json;q=0", "APPLICATION/JSON", "*; q=.2, */*; q=.2"):
        both.ask("GET", path, accept=accept, differs="Accept")
    both.ask("HEAD", path, accept="text/html")
    both.ask("GET", path, range="bytes=0-0")
    both.ask("GET", path, if_none_match="*")


def test_an_account_before_its_first_container(both):
    """It is empty, and takes metadata."""
    account = f"/v1/{both.other_account}"
    for query in ("", "?format=json", "?format=xml", "/"):
        both.ask("GET", account + query, by="other", differs=MISSING, ignore=["accept-ranges", "x-put-timestamp"])
    both.ask("HEAD", account, by="other", differs=MISSING)
    both.ask("GET", f"{account}/c", by="other", status=404)
    both.ask("POST", account, by="other", x_account_meta_a="1", status=204)
    both.ask("HEAD", account, by="other")


def test_administrators_create_and_delete_accounts(both):
    """Owners may do neither."""
    account = f"/v1/{both.account}-made"
    both.ask("PUT", "", status=403)
    both.ask("DELETE", "", status=403)
    both.ask("HEAD", account, by="root", differs=MISSING)
    both.ask("GET", f"{account}?format=json", by="root", differs=MISSING)
    both.ask("DELETE", account, by="root", status=404)
    both.ask("PUT", account, by="root", x_account_meta_a="1", status=201)
    both.ask("PUT", account, by="root", x_account_meta_b="2", status=202)
    both.ask("HEAD", account, by="root")
    both.ask("DELETE", f"{account}?anything", by="root", status=400)
    both.ask("DELETE", account, by="root", status=204, differs=MISSING, ignore=["x-account-status"])
    for method in ("POST", "PUT", "DELETE"):
        both.ask(method, account, by="root")
    for method, path in (("HEAD", account), ("GET", account), ("PUT", f"{account}/c")):
        both.ask(method, path, by="root", differs=MISSING)
    both.ask("POST", f"{account}-by-post", by="root", x_account_meta_a="1")
    both.ask("PUT", f"{account}-by-container/c", by="root")
    both.ask("GET", f"{account}-by-container", by="root")

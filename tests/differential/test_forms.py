"""Uploads from web forms."""

from __future__ import annotations

import base64
from typing import Any

from tests.differential.both import Both
from tests.support.forms import CONTENT_TYPE, field, file, form, signed_fields

DONE = "https://example.org/done"


def post(both: Both, path: str, *parts: bytes, sign: dict[str, Any] | None = None, **arguments: Any) -> None:
    body = form(*signed_fields(f"/v1/{both.account}/{path}", **sign or {}), *parts)
    both.ask("POST", path, body, **{"by": None, "content_type": CONTENT_TYPE, **arguments})


def test_keys_and_digests(both: Both) -> None:
    """Either key of the account or the container signs, with each digest."""
    post(both, "c", file("a"), status=401)
    both.ask("POST", "", x_account_meta_temp_url_key="key", x_account_meta_temp_url_key_2="ä")
    both.ask("POST", "c", x_container_meta_temp_url_key="three", x_container_meta_temp_url_key_2="four")
    both.ask("PUT", "d")
    for key in ("key", "ä", "three", "four", "wrong"):
        for path in ("c", "d/", "absent/x"):
            post(both, path, file("a"), sign={"key": key})
    for digest in ("sha1", "sha256", "sha512", "md5", "sha224"):
        post(both, "c", file("a"), sign={"digest": digest})
        for coding in (base64.b64encode, base64.urlsafe_b64encode):
            spell = lambda value, digest=digest, coding=coding: f"{digest}:{coding(value).decode()}"  # noqa: E731
            post(both, "c", file("a"), sign={"digest": digest, "spell": spell})
    for spell in (lambda value: value.hex().upper(), lambda _: "", lambda _: "ä", lambda _: "sha256:!"):
        post(both, "c", file("a"), sign={"spell": spell}, status=401)
    both.ask("POST", "", form(*signed_fields(f"/v1/{both.account}"), file("a")), content_type=CONTENT_TYPE, status=401)
    both.ask(
        "POST", "d", form(*signed_fields(f"/v1/{both.account}/c"), file("a")), content_type=CONTENT_TYPE, status=401
    )
    post(both, "c", file("a"), x_auth_token="AUTH_tkwrong", status=201)


def test_names_types_and_expiry(both: Both) -> None:
    """Where files go, and what fields and their own headers make of them."""
    both.ask("POST", "c", x_container_meta_temp_url_key="key")
    for path in ("c", "c/", "c/pre-", "c/dir/"):
        post(both, path, file("a.txt"), file("b.html", b""), status=201)
    for name in ("ä b%20.txt", "x/y", "/lead", "C:\\dir\\f", "q?x#y", "semi;colon", "n" * 1025, "nul\x00"):
        post(both, "c/n-", file(name))
    post(both, "c/n-", file("latin").replace(b"latin", b"\xe4"), chunked=True)
    own = "Content-Type: text/own\r\nContent-Encoding: br\r\nX-Object-Meta-A: 1\r\nX-Object-Manifest: c/a\r\n"
    for parts in (
        (file("t.txt", headers=own),),
        (field("Content-Type", "text/field"), field("content-encoding", "gzip"), file("t.txt", headers=own)),
        (field("content-type", ""), file("t.txt")),
        (file("t.txt", headers="Content-Type:\r\n"), field("content-type", "text/late")),
        (field("x_delete_at", "4000000000"), file("t.txt")),
        (field("x_delete_after", " 1000"), field("x_delete_at", "4000000000"), file("t.txt")),
    ):
        post(both, "c", *parts, x_object_meta_outer="1", status=201)
        both.ask("GET", "c/t.txt")
    for name in ("x_delete_at", "x_delete_after"):
        for value in ("", "soon", "1.5", "-5"):
            post(both, "c", field(name, value), file("never"), status=400)
    post(both, "c", file("odd", b"\r\n--bound\r\n--\r\n" * 9000), field("after", "x"), status=201)
    both.ask("GET", "c?format=json")


def test_limits_and_redirects(both: Both) -> None:
    """Each outcome, without a redirect and with one."""
    both.ask("POST", "c", x_container_meta_temp_url_key="key")
    both.ask("PUT", "full", x_container_meta_temp_url_key="key", x_container_meta_quota_count="0")
    for redirect in ("", DONE, f"{DONE}?a=b#c--", "/relative"):
        sign = {"redirect": redirect.rstrip("-"), "max_file_size": "4", "max_file_count": "2"}
        late = field("redirect", redirect)
        post(both, "c", late, file("a"), sign=sign)
        post(both, "c", file("b"), file("large", b"12345"), sign=sign)
        post(both, "c", file("c"), file("d"), file("third"), sign=sign)
        post(both, "c", sign=sign)
        post(both, "c", file(""), sign=sign)
        post(both, "full", file("a"), sign=sign)
        post(both, "c", file("a"), sign=sign | {"expires": "1"})
    for name in ("max_file_size", "max_file_count", "expires"):
        for value in ("", "x", "-1", "0", " 4_000_000_000 "):
            post(both, "c", file("empty", b""), sign={name: value})
    post(both, "c", file("e"), field("max_file_size", "99999"), file("f"), status=401)
    post(both, "c", field("long", "x" * 9000), file("g"), status=201)
    both.ask("GET", "c")
    post(both, "c", sign={"redirect": DONE, "key": "wrong"}, differs="Unsigned redirects")


def test_odd_forms(both: Both) -> None:
    """Boundaries, preambles and endings."""
    both.ask("POST", "c", x_container_meta_temp_url_key="key")
    body = form(*signed_fields(f"/v1/{both.account}/c"), file("a"))
    for changed in (b"", b"nonsense", b"text\r\n" + body, b"\r\n\r\n" + body, body + b"epilogue", body[:-2], body[:-4]):
        both.ask("POST", "c", changed, content_type=CONTENT_TYPE, by=None)
    for old, new in ((b'filename="a"', b"filename=a"), (b"Content-Disposition", b"content-disposition"), (b"; ", b";")):
        both.ask("POST", "c", body.replace(old, new), content_type=CONTENT_TYPE, by=None, status=201)
    both.ask("POST", "c", body.replace(b"form-data", b"attachment"), content_type=CONTENT_TYPE, by=None)
    for kind in (
        'multipart/form-data;charset=x; boundary="boundary"',
        "multipart/form-data; boundary=other",
        "multipart/form-data",
        "Multipart/Form-Data; boundary=boundary",
        "multipart/mixed; boundary=boundary",
    ):
        both.ask("POST", "c", body, content_type=kind, by=None)
    both.ask("PUT", "c/form", body, content_type=CONTENT_TYPE, status=201)
    both.ask("POST", "c", body[:-18], content_type=CONTENT_TYPE, by=None, differs="Broken forms")
    post(both, "c", field("x", "X").replace(b"\nX", b"\n\xff"), file("b"), differs="Broken forms")


def test_forms_obey_versioning(both: Both) -> None:
    """A file is a PUT like any other."""
    both.ask("PUT", "v", x_versions_enabled="true", x_container_meta_temp_url_key="key")
    both.ask("PUT", "h", x_history_location="c", x_container_meta_temp_url_key="key")
    for path in ("v", "h"):
        post(both, path, file("a", b"one"), file("a", b"two"), status=201)
    both.ask("GET", "v?versions&format=json")
    both.ask("GET", "c")

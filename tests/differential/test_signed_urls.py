"""Signed URLs (tempurl)."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from urllib.parse import quote

import pytest

from tests.differential.both import Both

EXPIRES = 4_000_000_000
ISO = "2096-10-02T07:06:40Z"


@pytest.fixture
def both(both: Both) -> Both:
    """With keys of the account and of `c`, and an object `c/o`."""
    both.ask("POST", "", x_account_meta_temp_url_key="key", x_account_meta_temp_url_key_2="ключ")
    both.ask("POST", "c", x_container_meta_temp_url_key="inner", x_container_meta_temp_url_key_2="inner 2")
    both.put("c/o", x_object_meta_secret="1", x_object_meta_public_colour="red")
    return both


def signature(both: Both, method: str, path: str, key="key", digest="sha256", expires=EXPIRES, ip="", prefix=False):
    text = f"{method}\n{expires}\n{'prefix:' * prefix}/v1/{both.account}/{path}"
    return hmac.digest(key.encode(), (f"ip={ip}\n{text}" if ip else text).encode(), digest)


def url(both: Both, method: str, path: str = "c/o", **how) -> str:
    expires = how.get("expires", EXPIRES)
    return f"{quote(path)}?temp_url_sig={signature(both, method, path, **how).hex()}&temp_url_expires={expires}"


def test_methods_and_keys(both: Both) -> None:
    """A signature is good for its method, and all but DELETE's for HEAD too."""
    for signed in ("GET", "HEAD", "POST", "PUT", "COPY", "DELETE"):
        for method in ("GET", "HEAD", "POST", "PUT", "COPY", "DELETE"):
            both.ask(method, url(both, signed), by=None)
    both.ask("GET", url(both, "GET"), by=None, status=404)
    both.put("c/o")
    for key in ("ключ", "inner", "inner 2", "wrong", ""):
        both.ask("GET", url(both, "GET", key=key))
    both.ask("GET", url(both, "GET"), x_auth_token="AUTH_tkwrong", status=200)
    both.ask("PUT", url(both, "PUT", "missing/o"), by=None, status=404)
    both.ask("POST", "", x_remove_account_meta_temp_url_key="x")
    both.ask("GET", url(both, "GET"), by=None, status=401)


@pytest.mark.parametrize("digest", ["sha1", "sha256", "sha512", "md5"])
def test_forms_of_signatures(both: Both, digest: str) -> None:
    """Hexadecimal in lower case, or the digest's name and base64."""
    raw = signature(both, "GET", "c/o", digest=digest)
    plain, safe = base64.b64encode(raw).decode(), base64.urlsafe_b64encode(raw).decode()
    for form in (
        raw.hex(), raw.hex().upper(), raw.hex()[:-1], f"{raw.hex()[:2]} {raw.hex()[2:]}", f"{digest}:{plain}",
        f"{digest}:{safe}", f"{digest}:{safe.rstrip('=')}", f"{digest}:{safe}===", f"{digest.upper()}:{safe}",
        f"sha1:{safe}", f"{digest}:{raw.hex()}", f"{digest}:", f"{digest}:{safe}!", "ü", "",
    ):  # fmt: skip
        both.ask("GET", f"c/o?temp_url_sig={quote(form, safe='')}&temp_url_expires={EXPIRES}", by=None)


def test_times_and_odd_queries(both: Both) -> None:
    """Seconds or one form of ISO 8601; of a repeated parameter the first counts."""
    start = url(both, "GET").partition("&")[0]
    for time in (
        ISO,
        ISO.lower(),
        ISO[:-1],
        f"{ISO[:-1]}%2B00:00",
        f"0{EXPIRES}",
        f"+{EXPIRES}",
        f"{EXPIRES}.0",
        "",
        "-1",
    ):
        both.ask("GET", f"{start}&temp_url_expires={time}", by=None)
    both.ask("GET", url(both, "GET", expires=1), by=None, status=401)
    both.ask("GET", url(both, "GET", expires=200_000_000_000), by=None, status=200)
    both.ask("GET", url(both, "GET") + "&temp_url_expires=1&temp_url_sig=x", by=None, status=200)
    for query in ("temp_url_sig", "temp_url_expires=1", "temp_url_prefix=", "xtemp_url_sig=1", "x=temp_url_sig="):
        both.ask("GET", f"c/o?{query}")
    for path in ("", "c", "c/", "c//"):
        both.ask("GET", url(both, "GET", path), by=None, status=401)


def test_prefixes_and_addresses(both: Both) -> None:
    """A prefix opens the objects that begin with it, and never a listing."""
    both.put("c/dir/%C3%BC")
    for prefix in ("", "dir", "dir/ü", "x"):
        query = url(both, "GET", f"c/{prefix}", prefix=True).partition("?")[2] + f"&temp_url_prefix={quote(prefix)}"
        for path in ("c/o", "c/dir/%C3%BC", "c/dir/missing", "c", "c/", "d/o"):
            both.ask("GET", f"{path}?{query}", by=None)
    query = url(both, "PUT", "c/", prefix=True).partition("?")[2] + "&temp_url_prefix="
    for method, path in (("PUT", "c"), ("PUT", "c/new"), ("HEAD", "c")):
        both.ask(method, f"{path}?{query}", by=None)
    for ip in ("127.0.0.1", "127.0.0.0/8", "127.0.0.1/8", "192.0.2.0/24", "::/0", "nonsense", ""):
        both.ask("GET", url(both, "GET", ip=ip) + f"&temp_url_ip_range={ip}", by=None)
    both.ask("GET", url(both, "GET", ip="127.0.0.1"), by=None, status=401)


def test_headers_of_answers(both: Both) -> None:
    """Content-Disposition and Expires, and no private metadata whatever the status."""
    both.put("c/named", content_disposition="attachment; filename=x")
    both.put(quote('c/a/ü "b"/'))
    for path in ("c/o", "c/named", 'c/a/ü "b"/'):
        for query in (
            "",
            "&inline",
            "&filename=",
            "&filename=a+b/%C3%A9%0A%22;",
            "&inline=no&filename=x",
            "&filename=%FF",
        ):
            both.ask("GET", url(both, "GET", path) + query, by=None, status=200)
    both.ask("HEAD", url(both, "PUT") + "&filename=x", by=None, status=200)
    both.ask("GET", url(both, "GET"), by=None, range="bytes=1-2", status=206)
    both.ask("GET", url(both, "GET"), by=None, range="bytes=9-", status=416)
    both.ask("GET", url(both, "GET"), by=None, if_none_match=hashlib.md5(b"data").hexdigest(), status=304)
    both.ask("GET", url(both, "GET"), by=None, if_match="x", status=412)


def test_references_to_other_objects(both: Both) -> None:
    """A writer makes none. A reader follows those within the key's account or container."""
    for method in ("PUT", "POST", "DELETE", "GET"):
        for header in ("x-object-manifest", "x-symlink-target", "x-copy-from"):
            both.ask(method, url(both, method), headers={header: "c/x"}, by=None)
    both.ask("PUT", "d")
    both.put("d/1")
    manifest = json.dumps([{"path": "d/1"}])
    both.put("c/static?multipart-manifest=put", manifest)
    both.put("c/dynamic", b"", x_object_manifest="d/1")
    both.put("c/near", b"", x_object_manifest="c/o")
    both.put("c/link", b"", x_symlink_target="d/1")
    both.put("c/near-link", b"", x_symlink_target="c/o")
    for path in ("c/static", "c/dynamic", "c/near", "c/link", "c/near-link"):
        both.ask("GET", url(both, "GET", path), by=None, status=200)
        both.ask(
            "GET", url(both, "GET", path) + "&multipart-manifest=get&part-number=1&symlink=get", by=None, status=200
        )
        both.ask("GET", url(both, "GET", path, key="inner"), by=None)
    both.ask("POST", "d", x_container_read=".r:*")
    both.ask("GET", url(both, "GET", "c/link", key="inner"), by=None, differs="Signed URLs and public data")
    both.ask("DELETE", url(both, "DELETE", "c/static") + "&multipart-manifest=delete", by=None, status=204)
    both.put(url(both, "PUT", "c/plain") + "&multipart-manifest=put", manifest, by=None, x_timestamp="1")
    both.ask("GET", "c/plain")
    both.ask("GET", "d/1", status=200)


@pytest.mark.parametrize("key", ["key", "inner"])
@pytest.mark.parametrize("setting", ["x-versions-enabled", "x-versions-location", "x-history-location"])
def test_containers_with_versions(both: Both, setting: str, key: str) -> None:
    """A signed URL writes and deletes as its owner would, and reaches no older version."""
    both.ask("PUT", "old")
    both.ask("POST", "c", headers={setting: "true" if setting.endswith("enabled") else "old"})
    for body in (b"one", b"two"):
        both.ask("PUT", url(both, "PUT", key=key), body, by=None)
    both.ask("GET", url(both, "GET", key=key) + "&version-id=null", by=None)
    both.ask("DELETE", url(both, "DELETE", key=key) + "&version-id=null", by=None)
    both.ask("GET", "c/o")

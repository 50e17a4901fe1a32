"""Static web, host names, quoted ETags, CORS, and the pages beside the API."""

from __future__ import annotations

import base64
import hmac
from typing import Any

from tests.differential.both import Both
from tests.differential.real_swift import STORAGE_DOMAIN

PUBLIC = ".r:*,.rlistings"
PAGE = "https://page.example"
LATER = 4_000_000_000
PLACES = ("c", "c/", "c/news", "c/news/", "c/plain", "c/plain/", "c/nothing", "c/nothing/", "c/marker", "c/marker/")
CORS_EXTRAS = ("access-control-allow-credentials", "access-control-expose-headers")


def fill(both: Both) -> None:
    for name in ("index.html", "news/index.html", "plain/a.txt", "404error.html", "401error.html"):
        both.put(f"c/{name}", f"this is {name}")
    both.put("c/marker", b"", content_type="application/directory")


def configure(both: Both, acl: str = PUBLIC, **web: str) -> None:
    headers = {f"X-Container-Meta-Web-{name.replace('_', '-')}": value for name, value in web.items()}
    both.ask("POST", "c", None, headers, x_container_read=acl, status=204)


def visit(both: Both, *paths: str, **arguments: Any) -> None:
    for path in paths:
        both.ask("GET", path, **{"by": None, **arguments})


def test_each_combination_of_index_listings_and_error_pages(both: Both) -> None:
    """Every kind of address, with and without its slash."""
    fill(both)
    for index, listings, error in (
        ("", "", ""),
        ("", "", "error.html"),
        ("index.html", "", ""),
        ("", "true", ""),
        ("index.html", "false", "error.html"),
        ("absent.html", "yes", "absent.html"),
    ):
        configure(both, index=index, listings=listings, error=error)
        visit(both, *PLACES)
    both.ask("HEAD", "c")
    for path in PLACES:
        both.ask("HEAD", path, by=None)


def test_rights_of_visitors(both: Both) -> None:
    """The container's own address and listings need .rlistings; a private container shows no error page."""
    fill(both)
    for acl in ("", ".r:*", ".r:page.example,.rlistings"):
        configure(both, acl, index="index.html", listings="true", error="error.html")
        visit(both, "c", "c/", "c/news", "c/news/", "c/plain", "c/plain/", "c/nothing")
    visit(both, "c/", "c/plain/", "c/nothing", referer=f"{PAGE}/x")
    visit(both, "absent", "absent/", "absent/x", "")


def test_web_mode(both: Both) -> None:
    """Those with a token get pages only if they ask."""
    fill(both)
    visit(both, "c", "c/", "c/news/", "absent", "absent/x/", "?format=plain&limit=0&x", by="other", x_web_mode="true")
    visit(both, "c", "c/", "c/news/", "absent", "absent/x/", by="owner", x_web_mode="true")
    configure(both, "", index="index.html", listings="true", error="error.html")
    for mode in (None, "false", "YES"):
        visit(both, "c", "c/", "c/news", "c/plain/", "c/nothing", "c/marker", by="owner", x_web_mode=mode)
    visit(both, "c/", "c/news/", by="other", x_web_mode="true")
    both.ask("DELETE", "c/news/", x_web_mode="true", status=404)


def test_who_sets_pages(both: Both) -> None:
    """Whoever may change a container's metadata."""
    for level in ("read-only", "read-write"):
        both.ask("POST", "", x_account_access_control=f'{{"{level}": ["{both.other_project}:owner"]}}')
        both.ask("POST", "c", by="other", x_container_meta_web_listings="true", x_container_rfc_compliant_etags="true")
        visit(both, "c/", by="other", x_web_mode="true")


def test_listings(both: Both) -> None:
    """Names stay text; labels, style sheets and sizes are written as Swift writes them."""
    configure(both, listings="true")
    visit(both, "c/")
    for name in ("%3Cb%3E%26%22'.txt", "%C3%A4%20%3F%23%25/deep/er", "a/../b", "a//c", "javascript:x"):
        both.put(f"c/{name}", content_type='Text/"<X>";a=b')
    for size in (1023, 1536, 2560):
        both.put(f"c/sizes/{size}", bytes(size))
    odd = "c/%C3%A4%20%3F%23%25"
    visit(both, "c/", "c/a/", "c/a//", "c/a/../", "c/sizes/", odd, f"{odd}/", f"{odd}/deep/", "c%2F", "c/a%2F")
    visit(both, "c/?format=json", "c?prefix=a", "c/?limit=99999", "c/a?x=1", accept="image/png")
    for css in ("my style.css", '/"x".css', "https://example.org/a.css?b"):
        configure(both, listings="on", listings_css=css, listings_label="<ä & b>")
        visit(both, "c/", f"{odd}/deep/")
    configure(both, listings="off")
    visit(both, "c/", f"{odd}/deep/")
    configure(both, index="<i>")
    visit(both, "c/", differs="Index pages")


def test_directory_markers(both: Both) -> None:
    """An object of the directories' type and of one byte at most gives way to the directory."""
    for name, body, kind in (("a", "", "text/x"), ("b", "1", "text/x"), ("d", "12", "text/x"), ("e/", "", "text/x")):
        both.put(f"c/{name}", body, content_type=kind)
        both.put(f"c/{name.rstrip('/')}/inner")
    for web in ({"directory_type": "text/x"}, {"listings": "true"}, {"directory_type": ""}):
        configure(both, **web)
        visit(both, "c/a", "c/b", "c/d", "c/e", "c/e/")


def test_index_pages_are_objects(both: Both) -> None:
    """Ranges, conditions, links, large objects and odd names."""
    fill(both)
    configure(both, index="index.html")
    etag = both.ask("GET", "c/news/", by=None).headers["etag"]
    visit(both, "c/", "c/news/", "c/news", range="bytes=1-3")
    visit(both, "c/", "c/news/", "c/news", if_none_match=etag)
    visit(both, "c/", if_match="other")
    visit(both, "c/news/", if_match="other", differs="Index pages")
    both.put("c/linked/index.html", b"", x_symlink_target="c/plain/a.txt")
    both.put("c/large/index.html", b"", x_object_manifest="c/plain/")
    visit(both, "c/linked", "c/linked/", "c/large", "c/large/", f"c/{'n' * 1020}/")
    both.put("c/sub/%C3%A4%20b")
    configure(both, index="sub/ä b")
    visit(both, "c/", "c/news/")
    both.ask("POST", "c", x_remove_container_meta_web_index="x")
    visit(both, "c/")


def test_signed_prefixes(both: Both) -> None:
    """A URL that is signed for a prefix browses a private container."""

    def signed(prefix: str | None, path: str = "", coded: bool = False) -> str:
        place = f"/v1/{both.account}/{path}" if prefix is None else f"prefix:/v1/{both.account}/c/{prefix}"
        value = hmac.digest(b"key", f"GET\n{LATER}\n{place}".encode(), "sha256")
        signature = "sha256:" + base64.urlsafe_b64encode(value).decode() if coded else value.hex()
        query = f"?temp_url_sig={signature}&temp_url_expires={LATER}"
        return query if prefix is None else f"{query}&temp_url_prefix={prefix}"

    fill(both)
    both.put("c/plain/deep/b.txt")
    both.ask("POST", "c", x_container_meta_temp_url_key="key")
    visit(both, "c/" + signed(""), "c/plain/" + signed("plain/"))
    configure(both, "", listings="true", error="error.html")
    visit(both, *(path + signed("") for path in ("c", "c/", "c/plain", "c/plain/", "c/nothing", "c/plain/a.txt")))
    visit(both, *(path + signed("plain/") for path in ("c/", "c/plain/", "c/plain/deep/", "c/plain/x", "c/news/")))
    visit(both, "c/plain/" + signed("pl", coded=True) + "&inline&filename=x", "c/plain/" + signed(None, "c/plain/"))
    configure(both, "", index="index.html")
    visit(both, "c/" + signed(""), "c/news/" + signed("news/"), "c/news" + signed("news"))


def test_host_names(both: Both) -> None:
    """Accounts and containers as hosts, in each spelling; redirects stay at the host."""
    fill(both)
    both.put("c/v1/x")
    project, domain = both.project, STORAGE_DOMAIN
    for account in (f"AUTH_{project}", f"auth-{project}", f"Auth_{project}"):
        visit(both, "/c/index.html", "/c", "/c/?limit=1", "/absent", by="owner", host=f"{account}.{domain}")
    host = f"c.auth-{project}.{domain}:8080"
    visit(both, "/", "/index.html", "/v1/x", "/info", "/crossdomain.xml", "/metrics", by="owner", host=host)
    visit(both, "/", "/index.html", host=host)
    both.ask("PUT", "/%C3%A4", b"data", host=host, status=201)
    both.ask("COPY", "/%C3%A4", destination="c/copy", host=host, status=201)
    both.ask("DELETE", "/%C3%A4", host=host, status=204)
    both.ask("PUT", "/", host=f"new.auth-{project}.{domain}", status=201)
    visit(both, "/", host=f"a.b.auth-{project}.{domain}", status=400)
    for other in (domain, f"www.{domain}", f"c.other-{project}.{domain}", f"auth-{project}.not{domain}"):
        visit(both, "c/index.html", by="owner", host=other, status=200)
    visit(both, "c/index.html", by="owner", host=f"auth.{domain}", differs="Host names")
    configure(both, index="index.html", listings="true")
    visit(both, "/", "/news", "/news/", "/plain", "/plain/", "/nothing", host=host)
    visit(both, "/c", "/c/", "/c/news", host=f"auth-{project}.{domain}")


def test_quoted_etags(both: Both) -> None:
    """The container's setting, then the account's; in every answer about an object."""
    etag = both.put("c/o").headers["etag"]
    for account, container in (("true", ""), ("true", "no"), ("false", "On"), ("", "nonsense"), ("", "")):
        both.ask("POST", "", x_account_rfc_compliant_etags=account)
        both.ask("POST", "c", x_container_rfc_compliant_etags=container)
        both.ask("HEAD", "c")
        both.ask("GET", "c/o")
        both.ask("HEAD", "")
    both.ask("PUT", "c", x_container_rfc_compliant_etags="true", x_container_read=PUBLIC)
    both.put("c/p")
    both.put("c/large", b"", x_object_manifest="c/p")
    both.ask("COPY", "c/o", destination="c/copy")
    visit(both, "c", "c/o", "c/large", "c/absent")
    visit(both, "c/o", range="bytes=0-1")
    visit(both, "c/o", range="bytes=99-", status=416)
    visit(both, "c/o", if_none_match=f'"{etag}"', status=304)
    visit(both, "c/o", if_match="other", status=412, by="owner")
    both.ask("POST", "c", x_container_rfc_compliant_etags="true", x_remove_container_rfc_compliant_etags="x")
    both.ask("HEAD", "c/o")


def ask_as_page(both: Both, method: str, path: str, **arguments: Any) -> None:
    """We expose what Swift exposes, and more."""
    both.ask(method, path, differs="CORS answers", ignore=CORS_EXTRAS, **arguments)
    theirs, ours = (set(answer.headers.get(CORS_EXTRAS[1], "").split(", ")) - {""} for answer in both.answers)
    assert theirs <= ours


def test_cors(both: Both) -> None:
    """Preflights and answers for no, one, several and all origins."""
    both.put("c/o", x_object_meta_colour="red")
    for origins in ("", PAGE, f"https://a  {PAGE}", "*", "https://a *"):
        both.ask("POST", "c", x_container_meta_access_control_allow_origin=origins)
        for origin in (PAGE, "https://else"):
            ask_as_page(both, "OPTIONS", "c/o", by=None, origin=origin, access_control_request_method="PUT")
            ask_as_page(both, "GET", "c/o", origin=origin)
    rules = {"Allow-Origin": PAGE, "Max-Age": "600", "Expose-Headers": "X-A x-b"}
    both.ask("POST", "c", None, {f"X-Container-Meta-Access-Control-{name}": value for name, value in rules.items()})
    for path in ("", "c", "c/o", "absent", "absent/o"):
        for method in ("GET", "OPTIONS", "PATCH", "get", None):
            ask_as_page(both, "OPTIONS", path, by=None, origin=PAGE, access_control_request_method=method)
        both.ask("OPTIONS", path, by=None)
        both.ask("OPTIONS", path, by=None, origin="")
    asked = {"origin": PAGE, "access_control_request_method": "GET", "by": None}
    ask_as_page(both, "OPTIONS", "c/o", access_control_request_headers="X-Auth-Token", **asked)
    both.ask("OPTIONS", "c/o", **asked | {"access_control_request_method": "COPY"}, differs="CORS answers")
    for method, path in (("GET", "c"), ("HEAD", "c"), ("POST", "c"), ("PUT", "c/p"), ("DELETE", "c/p"), ("GET", "c/p")):
        ask_as_page(both, method, path, origin=PAGE)
    ask_as_page(both, "GET", "c/o", origin=PAGE, by=None)
    ask_as_page(both, "COPY", "c/o", origin=PAGE, destination="c/copy")
    both.ask("GET", "c/o", origin="")


def test_pages_beside_the_api(both: Both) -> None:
    """The health check, the policy for plug-ins, and what /info says of these features."""
    visit(both, "/healthcheck", ignore=("x-openstack-request-id", "content-type"), differs="Health check")
    visit(both, "/crossdomain.xml")
    both.ask("POST", "/healthcheck", by=None, differs="Health check")
    both.ask("GET", "/info", by=None, ignore=("body", "access-control-allow-origin"))
    theirs, ours = (answer.json() for answer in both.answers)
    for feature in ("staticweb", "formpost", "domain_remap", "etag_quoter", "bulk_upload", "crossdomain"):
        assert ours[feature] == theirs[feature]

"""Plain objects: uploads, metadata, ranges and conditions."""

from __future__ import annotations

import hashlib

import pytest

DATA = b"0123456789abcdefghij"
ETAG = hashlib.md5(DATA).hexdigest()
OWN_MESSAGE = {"differs": "Error pages", "ignore": ["body"]}
PAST, FUTURE = "Sat, 01 Jan 2000 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


def test_an_objects_life(both):
    """Created, read, replaced and deleted, in a container that exists and in one that does not."""
    for path in ("c/o", "none/o"):
        for method in ("GET", "HEAD", "POST", "DELETE"):
            both.ask(method, path, status=404)
        for body in (DATA, b"", b"x" * 300_000):
            both.ask("PUT", path, body)
            both.ask("GET", path)
            both.ask("HEAD", path, x_newest="true")
        both.ask("DELETE", path)
        both.ask("DELETE", path, status=404)
        both.ask("GET", path, status=404)


def test_lengths_and_transfer_codings(both):
    """A body needs a length or chunks, and may not be too long."""
    both.put("c/o", DATA, chunked=True)
    both.ask("GET", "c/o")
    both.put("c/o", b"", chunked=True)
    both.ask("GET", "c/o")
    both.ask("PUT", "c/o", content_length=None, status=411)
    both.ask("PUT", "c/o", content_length=str(6 * 1024**3), status=413)
    for length in ("-1", "X", "1.5", "1, 2"):
        both.ask("PUT", "c/o", content_length=length)
    both.ask("PUT", "c/o", b"0\r\n\r\n", content_length=None, transfer_encoding="gzip,chunked", **OWN_MESSAGE)
    for coding, body in (("gzip", b""), ("identity", b""), ("chunked", b"zz\r\nab\r\n0\r\n\r\n")):
        both.ask("PUT", "c/o", body, content_length=None, transfer_encoding=coding, differs="Malformed requests")
    both.ask("GET", "c/o", b"a body that nobody asked for")
    both.ask("POST", "c/o", b"a body that nobody asked for")
    both.ask("PUT", "c/o", DATA, expect="100-continue")


def test_the_etag_of_an_upload_is_checked(both):
    """Quoted or not, in either case."""
    for etag in (ETAG, f'"{ETAG}"', "0" * 32, "nonsense", "", f'W/"{ETAG}"', ETAG + "0"):
        both.ask("PUT", "c/o", DATA, etag=etag)
    both.ask("PUT", "c/o", DATA, etag=ETAG.upper(), differs="Lenient input")
    both.ask("PUT", "c/wrong", DATA, etag="0" * 32, status=422)
    both.ask("GET", "c/wrong", status=404)


def test_content_types(both):
    """Given, guessed from the name, or changed by a POST."""
    for name in (
        "a.txt",
        "a.JPG",
        "a.wav",
        "a.zip",
        "a.html",
        "a.json",
        "a.tar.gz",
        "a",
        ".txt",
        "a.unknown",
        "d.txt/x",
    ):
        both.put(f"c/{name}")
        both.ask("HEAD", f"c/{name}")
    for given in ("text/plain", "text/html; charset=latin-1", 'a/b;c="d e"', "nonsense", "", "tëxt/ü", "a/b;  x=1 ; y"):
        both.put("c/o.png", content_type=given)
        both.ask("HEAD", "c/o.png")
    both.ask("PUT", "c/o", b"", content_type=b"\xff/\xfe", status=400)
    both.ask("PUT", "c/o", b"", content_type="text/plain;swift_bytes=1", status=400)
    for detect in ("true", "false"):
        both.put("c/o.png", content_type="a/b", x_detect_content_type=detect)
        both.ask("HEAD", "c/o.png")
    for given in ("c/d", None, ""):
        both.ask("POST", "c/o.png", content_type=given)
        both.ask("HEAD", "c/o.png")
    both.put("c/spaced", content_type="text/plain; charset=utf-8")
    both.ask("GET", "c?format=json")
    both.ask("GET", "c?format=xml")


def test_a_post_replaces_metadata(both):
    """It keeps the data, and nothing else that it does not name."""
    standard = {
        "Content-Disposition": 'attachment; filename="ü.txt"',
        "Content-Encoding": "gzip",
        "Content-Language": "de",
        "Cache-Control": "max-age=5",
        "Expires": FUTURE,
        "X-Robots-Tag": "noindex",
    }
    both.put("c/o", DATA, headers=standard, x_object_meta_a="1", x_unknown="dropped")
    both.ask("GET", "c/o")
    for headers in ({"X-Object-Meta-B": "2"}, standard, {"X-Remove-Object-Meta-B": "x"}, {"X-Object-Meta-B": ""}, {}):
        both.ask("POST", "c/o", headers=headers, status=202)
        both.ask("GET", "c/o")
    both.ask("GET", "c?format=json")


@pytest.mark.parametrize(("kind", "path"), [("Object", "c/o"), ("Container", "c"), ("Account", "")])
def test_odd_metadata(both, kind, path):
    """Names and values with spaces, underscores, other scripts and other encodings."""
    both.put("c/o")
    for name, value in (
        ("MiXed-CaSe", "VaLue"),
        ("a.b+c", "a,b; c"),
        ("spaces", "  two  words  "),
        ("text", "ünï ☃"),
        ("quoted", "%C3%BC"),
        ("empty", ""),
        ("", "no name"),
        ("tab", "a\tb"),
        ("latin", b"\xfc"),
    ):
        both.ask("POST", path, headers={f"X-{kind}-Meta-{name}": value})
        both.ask("HEAD", path)
    differs = "" if kind == "Object" else "Names of metadata"
    both.ask("POST", path, headers={f"X-{kind}-Meta-ünï☃": "name"}, differs=differs)
    both.ask("HEAD", path, differs=differs)
    both.ask("POST", path, headers={f"X-{kind}-Meta-under_score": "a_b"})
    both.ask("HEAD", path, differs="Names of metadata")


@pytest.mark.parametrize(("kind", "path"), [("Object", "c/o"), ("Container", "c"), ("Account", "")])
def test_limits_of_metadata(both, kind, path):
    """Each limit that /info announces, at it and beyond it."""
    both.put("c/o")
    prefix = f"X-{kind}-Meta-"
    for items in (
        {"k" * 128: "v"},
        {"k" * 129: "v"},
        {"k": "v" * 256},
        {"k": "v" * 257},
        {"k": "ü" * 129},
        {f"k{number}": "v" for number in range(90)},
        {f"k{number}": "v" for number in range(91)},
        {f"{number:04}": "v" * 252 for number in range(16)},
        {f"{number:04}": "v" * 252 for number in range(16)} | {"k": "v"},
    ):
        for method in ("POST", "PUT") if path else ("POST",):
            headers = {prefix + name: value for name, value in items.items()}
            answer = both.ask(method, path, headers=headers, **(OWN_MESSAGE if len(items) == 1 else {}))
        if answer.status < 300:
            both.ask("HEAD", path)
            both.ask("POST", path, headers={prefix + name: "" for name in items})


def test_internal_headers_are_dropped(both):
    """Clients can't set what servers tell each other."""
    internal = {"X-Object-Sysmeta-A": "1", "X-Backend-Timestamp": "1", "X-Object-Transient-Sysmeta-A": "1"}
    both.put("c/o", headers=internal)
    both.ask("POST", "c/o", headers=internal)
    both.ask("GET", "c/o", headers=internal)
    both.ask("POST", "c", x_container_sysmeta_a="1")
    both.ask("HEAD", "c")
    for timestamp in ("1500000000.00000", "nonsense", "-1", ""):
        both.ask("PUT", f"c/at{timestamp}", DATA, x_timestamp=timestamp)
        both.ask("POST", f"c/at{timestamp}", x_timestamp=timestamp)
        both.ask("DELETE", f"c/at{timestamp}", x_timestamp=timestamp)


@pytest.mark.parametrize("body", [DATA, b""], ids=["data", "empty"])
def test_ranges(both, body):
    """One, several, unsatisfiable and malformed ones."""
    both.put("c/o", body, content_type="text/x", x_object_meta_a="1", cache_control="no-cache")
    for wanted in (
        *(
            "0-0",
            "0-",
            "5-9",
            "19-19",
            "19-",
            "20-",
            "20-30",
            "5-1000",
            "-1",
            "-20",
            "-21",
            "-0",
            "9-5",
            "-",
            "",
            "a-b",
        ),
        *(
            "0-1,3-4",
            "0-1, 18-",
            "0-1,30-40",
            "30-40,50-",
            "0-5,3-8",
            "5-6,0-1",
            "0-1,-2",
            "0-1,,3-4",
            "0-1,x",
            " 1 - 2",
        ),
        *("0-9,1-9,2-9,3-9", "--1", "1-2-3", "00-01", "0-99999999999999999999999"),
        ",".join(["0-0"] * 51),
        ",".join(f"{start}-{start}" for start in range(19, 9, -1)),
    ):
        both.ask("GET", "c/o", range=f"bytes={wanted}")
    for header in ("BYTES=0-1", "bytes = 0-1", "items=0-1", "0-1", "bytes", ""):
        both.ask("GET", "c/o", range=header)
    both.ask("GET", "c/o", range="bytes=+1-2", differs="Malformed requests")
    both.ask("HEAD", "c/o", range="bytes=0-1")
    both.ask("HEAD", "c/o", range="bytes=30-")
    both.ask("GET", "c/none", range="bytes=0-1")


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_conditional_reads(both, method):
    """Each condition alone, in pairs, and on an object that is missing."""
    both.put("c/o", DATA, x_object_meta_a="1", cache_control="no-cache", content_encoding="gzip")
    etags = (ETAG, f'"{ETAG}"', "other", "*", f'"other", "{ETAG}"', f"other,{ETAG}")
    dates = (PAST, FUTURE, "nonsense", "Saturday, 01-Jan-00 00:00:00 GMT", "Fri Jan  1 00:00:00 2100", "")
    for path in ("c/o", "c/none"):
        for header in ("If-Match", "If-None-Match"):
            for etag in etags if path == "c/o" else ("*", ETAG):
                both.ask(method, path, headers={header: etag})
        for header in ("If-Modified-Since", "If-Unmodified-Since"):
            for date in dates if path == "c/o" else (PAST,):
                both.ask(method, path, headers={header: date})
    both.ask(method, "c/o")
    modified = tuple(answer.headers["last-modified"] for answer in both.answers)
    both.ask(method, "c/o", if_modified_since=modified, status=304)
    both.ask(method, "c/o", if_unmodified_since=modified, status=200)
    both.ask(method, "c/o", if_match=ETAG, if_unmodified_since=FUTURE)
    both.ask(method, "c/o", if_match="other", if_unmodified_since=FUTURE)
    both.ask(method, "c/o", if_match=ETAG, if_unmodified_since=PAST, differs="Conditional reads")
    both.ask(method, "c/o", if_none_match="other", if_modified_since=FUTURE, differs="Conditional reads")
    both.ask(method, "c/o", if_none_match=ETAG, if_modified_since=PAST)
    both.ask(method, "c/o", if_match="other", if_none_match=ETAG, differs="Conditional reads")
    both.ask(method, "c/o", if_none_match=ETAG, range="bytes=30-")
    both.ask(method, "c/o", if_match="other", range="bytes=0-1")
    both.ask(method, "c/o", if_range=ETAG, range="bytes=0-1")
    both.ask(method, "c/o", if_range="other", range="bytes=0-1", differs="Conditional reads" if method == "GET" else "")
    both.ask(method, "c/o", if_match=f'W/"{ETAG}"')
    both.ask(method, "c/o", if_none_match=f'W/"{ETAG}"', differs="Conditional reads")
    both.ask(method, "c/o", if_none_match="")
    both.ask(method, "c/o", if_match="", differs="Conditional reads")


def test_conditional_writes(both):
    """Swift has only `If-None-Match: *`."""
    both.put("c/o", DATA, if_none_match="*")
    both.ask("PUT", "c/o", DATA, if_none_match="*", status=412)
    both.ask("PUT", "c/o", DATA, if_none_match=ETAG, status=400)
    both.ask("PUT", "c/o", DATA, if_match=ETAG)
    both.ask("PUT", "c/o", DATA, if_match="other", differs="Conditional writes")
    both.ask("POST", "c/o", if_match="other")
    both.ask("DELETE", "c/o", if_match=ETAG)
    both.put("c/o", DATA, if_none_match="*")
    both.ask("DELETE", "c/o", if_match="other", differs="Conditional writes")

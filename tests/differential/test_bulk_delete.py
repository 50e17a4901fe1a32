"""?bulk-delete."""

from __future__ import annotations

from tests.differential.both import Both
from tests.differential.test_large_objects import FORMATS

BULK = "?bulk-delete"


def test_what_is_deleted(both: Both) -> None:
    """Objects go before containers, whatever the order of the list and the request's path."""
    for method, path in (("POST", BULK), ("DELETE", BULK + "=0"), ("POST", f"c{BULK}"), ("DELETE", f"c/keep{BULK}")):
        both.ask("PUT", "d")
        for name in ("d/a", "d/%C3%BC%20b", "d/x/", "c/keep"):
            both.put(name)
        both.ask(method, path, "d/\n/d/a\r\n\n  d/ü%20b \n//d/x/\nd/none\nnone/o\nnone", status=200)
        both.ask("HEAD", "d", status=404)
        both.ask("HEAD", "c/keep", status=200)
    both.ask("POST", BULK, "c/keep\n", chunked=True)
    both.ask("PUT", f"c/o{BULK}", "c", status=201)
    both.ask("GET", f"c{BULK}")


def test_formats_of_the_summary(both: Both) -> None:
    """Accept alone chooses."""
    both.put("c/keep")
    both.ask("PUT", "%3Cd%3E")
    both.put("%3Cd%3E/keep")
    more = ("*/*", "text/plain;q=0.1, application/json", "*/*, text/xml", "text/plain;q=x", "")
    for accept in (*FORMATS, *more):
        both.ask("POST", BULK, "c/none\n<d>\nc/%FF\n", accept=accept)
        both.ask("POST", BULK, "", accept=accept)
    both.ask("POST", BULK + "&format=json", "c/none")


def test_lists_that_are_refused(both: Both) -> None:
    """The status is 200, and the summary says why."""
    for body in ("\n\n", "/", "c/%00", b"c/\xff", "c/" + "o" * 1025, "c" * 257, "c/" + "o" * 6000, "\n" * 10_001):
        both.ask("POST", BULK, body, status=200)
    both.ask("POST", BULK, "\n" * 9_999 + "c/o\n")
    both.ask("POST", BULK, "\n" * 10_000 + "c/o")
    both.ask("POST", BULK, status=200)
    for content_type in ("text/plain; charset=utf-8", "application/json", ""):
        both.ask("POST", BULK, "c/none", content_type=content_type)


def test_rights_in_bulk(both: Both) -> None:
    """Each name needs the right of its own DELETE."""
    both.put("c/o")
    both.ask("POST", BULK, "c/o", by="other", status=200)
    both.ask("POST", BULK, "c/o", by=None, differs="Long requests without a token", status=200)
    both.ask("POST", "c", x_container_write=f"{both.other_project}:owner")
    both.ask("POST", BULK, "c/o\nc/none\nc", by="other")
    both.ask("POST", BULK, "c", by="root")
    both.ask("HEAD", "c", status=404)

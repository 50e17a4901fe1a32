"""X-Versions-Location and X-History-Location: the older versioning, which copies into an archive container."""

from __future__ import annotations

import json

import pytest

from tests.differential.both import Both

STACK, HISTORY = "x-versions-location", "x-history-location"
MODES = pytest.mark.parametrize("mode", [STACK, HISTORY])


def archived(both: Both, mode: str, archive: str = "old") -> None:
    both.ask("PUT", archive, status=201)
    both.ask("POST", "c", headers={mode: archive}, status=204)


def look(both: Both, path: str = "c/o", **arguments: object) -> list[str]:
    """Compare an object and the archive; the archive's names in Swift."""
    both.ask("GET", path)
    return [row["name"] for row in both.ask("GET", "old?format=json", **arguments).json()]


def test_the_headers(both):
    """Setting wins over removing, and the two modes exclude each other."""
    for headers in (
        {STACK: "old"},
        {HISTORY: "other%20one"},
        {STACK: "a", HISTORY: "b"},
        {STACK: "a", HISTORY: ""},
        {STACK: "", HISTORY: "b"},
        {STACK: "", HISTORY: ""},
        {HISTORY: "ä", "x-remove-history-location": "x"},
        {"x-remove-versions-location": ""},
        {"x-remove-versions-location": "x"},
        {STACK: "a/b"},
        {STACK: "a%2Fb"},
        {"x-versions-enabled": "true"},
        {"x-versions-enabled": "false", "x-remove-history-location": "x"},
        {"x-remove-history-location": "x"},
        {"x-versions-enabled": "true"},
    ):
        both.ask("POST", "c", headers=headers)
        both.ask("HEAD", "c")
    both.ask("POST", "c", headers={STACK: "old"}, differs="An archive for a container with versions")
    both.ask("PUT", "new", headers={HISTORY: "old"}, x_container_read=".r:*,.rlistings", status=201)
    both.ask("GET", "new", by=None)
    both.ask("POST", "missing", headers={STACK: "old"}, status=404)


@MODES
def test_overwrites_and_deletions(both, mode):
    """Metadata and types go along, and a POST archives nothing."""
    archived(both, mode)
    for number in range(3):
        both.put("c/o", "x" * number, content_type=f"text/x-{number}", x_object_meta_n=str(number))
        both.ask("POST", "c/o", x_object_meta_posted=str(number), content_encoding="gzip", x_delete_after="1000")
    both.put("c/o/below")
    both.put("c/o/below")
    for name in look(both):
        both.ask("GET", f"old/{name}")
    for query in ("?version-id=null", "", "", ""):
        both.ask("DELETE", f"c/o{query}")
        look(both)
    both.ask("GET", "c?versions")
    both.ask("DELETE", "c/o?version-id=null", differs="Refused writes with versions" if mode == HISTORY else "")


def test_a_stack_with_markers(both):
    """What the history mode has left is undone step by step."""
    archived(both, HISTORY)
    for step in ("1", "22", None, None, "333", None, "4444"):
        both.ask("DELETE", "c/o") if step is None else both.put("c/o", step)
    both.ask("GET", f"old/{look(both)[2]}")
    both.ask("POST", "c", headers={STACK: "old"})
    for _ in range(9):
        both.ask("DELETE", "c/o")
        look(both)


@MODES
def test_a_missing_archive(both, mode):
    """The object stays where it would be lost."""
    both.ask("POST", "c", headers={mode: "old"})
    both.put("c/o")
    both.ask("PUT", "c/o", "new", status=412)
    both.ask("GET", "c/o")
    both.ask("DELETE", "c/o")
    both.ask("DELETE", "c/never")
    both.ask("GET", "c/o")


@MODES
def test_names(both, mode):
    """The length counts bytes, and the location is percent-encoded."""
    archived(both, mode, "%C3%A4%20%2541")
    for name in ("%C3%BC%2541%20?", "a//b/", "n" * 1000):
        both.put(f"c/{name}", "1")
        both.put(f"c/{name}", "2")
        both.ask("GET", "%C3%A4%20%2541")
        both.ask("DELETE", f"c/{name}")
        both.ask("GET", f"c/{name}")
    both.put(f"c/{'n' * 1020}")
    both.ask("PUT", f"c/{'n' * 1020}", status=412)


@MODES
def test_a_writer_needs_no_rights_in_the_archive(both, mode):
    """Nor does it get any, and a refused request archives nothing."""
    archived(both, mode)
    both.put("c/o", "1")
    both.put("c/o", "2")
    for write in ("", f"{both.other_project}:owner"):
        both.ask("POST", "c", x_container_write=write)
        both.ask("PUT", "c/o", "3", by="other")
        both.ask("DELETE", "c/o", by="other")
        both.ask("GET", f"old/{look(both)[0]}", by="other", status=403)
    both.ask("POST", "c", headers={mode: "mine"}, by="other", status=403)


@MODES
def test_copies_bulk_deletes_and_failed_writes(both, mode):
    """All of them archive."""
    archived(both, mode)
    both.put("c/o", "1")
    both.put("c/other", "22")
    both.ask("COPY", "c/other", destination="c/o", status=201)
    both.ask("COPY", f"old/{look(both)[0]}", destination="c/o", status=201)
    both.ask("POST", "?bulk-delete", "c/o\nc/other\nc/never", accept="application/json", content_type="text/plain")
    look(both)
    both.put("c/o", "333")
    both.ask("PUT", "c/o", "x", etag="0" * 32, status=422)
    both.ask("PUT", "c/o", "x", if_none_match="*", status=412)
    both.put("c/o", "x" * 2_000_000)
    both.put("c/o", "small")
    both.ask("DELETE", "c/o")
    look(both)


@MODES
def test_manifests_and_links_stay_what_they_are(both, mode):
    """In the archive, and after they come back."""
    archived(both, mode)
    both.ask("PUT", "parts")
    both.put("parts/p1", "abc")
    both.put("c/o", "", x_object_manifest="parts/p")
    both.put("c/o?multipart-manifest=put", json.dumps([{"path": "parts/p1"}] * 2))
    both.put("c/o", "", x_symlink_target="parts/p1")
    both.put("c/o", "plain")
    sizes = {"differs": "Bytes of manifests", "ignore": ["x-container-bytes-used"]}
    for name in look(both, **sizes):
        both.ask("GET", f"old/{name}")
    for _ in range(3):
        both.ask("DELETE", "c/o")
        both.ask("HEAD", "c/o?symlink=get")
        look(both, **sizes)


def test_archives_with_versioning_of_their_own(both):
    """An archive's own location is not applied, so a container can be its own."""
    both.ask("PUT", "old", headers={HISTORY: "old"})
    both.ask("POST", "c", headers={STACK: "old"})
    for path in ("c/o", "c/o", "old/self", "old/self"):
        both.put(path)
    both.ask("DELETE", "c/o", status=204)
    look(both)

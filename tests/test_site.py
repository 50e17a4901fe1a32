"""The manual as a website. `make check` builds the real one."""

import re
from pathlib import Path

from docs import build_site


def write_site(folder: Path, **pages: str) -> Path:
    for name, html in pages.items():
        (folder / f"{name}.html").write_text(html)
    return folder


def test_links_to_pages_headings_and_other_servers_pass(tmp_path: Path) -> None:
    """A link may leave the site, as long as nothing is loaded from there."""
    links = '<a href="b.html#gr%C3%B6%C3%9Fe"></a><a href="#top" id="top"></a><a href="https://example.com/"></a>'
    assert build_site.broken_links(write_site(tmp_path, a=links, b='<h2 id="größe"></h2>')) == []


def test_each_broken_link_is_named(tmp_path: Path) -> None:
    """That is a missing file, a missing heading, and a script from another server."""
    links = '<a href="c.html"></a><a href="b.html#gone"></a><script src="https://example.com/a.js"></script>'
    assert build_site.broken_links(write_site(tmp_path, a=links, b="")) == [
        "a.html: b.html#gone: there is no such heading",
        "a.html: c.html: there is no such file",
        "a.html: https://example.com/a.js: it is loaded from another server",
    ]


def test_pages_outside_the_manual_are_linked_and_source_files_are_not() -> None:
    """CONTRIBUTING.md links to both."""
    text, linked = build_site.relinked(build_site.ROOT / "CONTRIBUTING.md")
    assert "](../concepts/overview.md#glossary)" in text
    assert build_site.DOCS / "concepts/overview.md" in linked
    assert "| proxy/server.py |" in text
    assert not re.search(r"\]\([^)]*\.py\)", text)


def test_a_bar_in_a_table_loses_its_backslash() -> None:
    """GitHub needs it there, and the site would show it."""
    text, _ = build_site.relinked(build_site.DOCS / "reference/command-line.md")
    assert "[simulator|libvirt]" in text


def test_the_navigation_follows_the_index() -> None:
    """Its headings are tabs and sections."""
    tabs = {name: pages for tab in build_site.navigation() for name, pages in tab.items()}
    assert {"Quick start": "project/index.md"} in tabs["Start"]
    assert {"Sizing": "operation/sizing.md"} in tabs["Operation"][0]["The cluster"]

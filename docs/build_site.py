"""Build the manual as a website with navigation and search, and check its links.

    make site

Problem: the pages are written to be read in the repository. They link to files outside `docs/`, and a site generator wants
one folder and a list of its pages.

Idea: copy the pages, with the pages and pictures that they link to, into one folder. Zensical builds that. The navigation is
read from the index page, so there is no second list. A link to source code becomes plain text, since the site has none.

Invariants: the site loads nothing from other servers, and every link and anchor in it leads somewhere.

Rejected: Material for MkDocs, whose authors have replaced it with Zensical. Sphinx, which reads another dialect of Markdown.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

ROOT: Final = Path(__file__).resolve().parent.parent
DOCS: Final = ROOT / "docs"
INDEX: Final = DOCS / "README.md"
COPIED_SUFFIXES: Final = (".md", ".png", ".svg", ".yml")

CODE_OR_LINK: Final = re.compile(
    r"^(?P<fence>```+).*?^(?P=fence)|\[(?P<text>(?:[^\[\]]|\[[^\]]*\])*)\]\((?P<target>[^()\s]+)\)|`[^`\n]+`",
    re.MULTILINE | re.DOTALL,
)
"""Code is matched too, so that what looks like a link inside it is skipped."""
INDEX_LINE: Final = re.compile(
    r"^(?:(?P<level>###?) (?P<heading>.+)|- \[(?P<title>.+)\]\((?P<page>.+)\))$", re.MULTILINE
)

Navigation = list[dict[str, Any]]

SETTINGS: Final = """\
site_name: Ringstead
docs_dir: pages
site_dir: site
use_directory_urls: false
theme:
  font: false
  features: [navigation.tabs, navigation.footer, navigation.prune, search.highlight, content.code.copy]
markdown_extensions:
  tables: {}
  sane_lists: {}
  pymdownx.superfences: {}
  toc:
    permalink: true
    slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the anchors that GitHub makes
"""


def place_of(source: Path) -> Path:
    """Return the path that a file of the repository has among the site's pages."""
    if source.is_relative_to(DOCS):
        place = source.relative_to(DOCS)
    else:
        place = "project" / source.relative_to(ROOT)
    return place.with_name("index.md") if place.name == "README.md" else place


def relinked(page: Path) -> tuple[str, set[Path]]:
    """Return a page's text with the links that it needs in the site, and the files that they lead to."""
    linked = set()

    def relink(found: re.Match[str]) -> str:
        if found["fence"]:
            return found[0]
        if found["target"] is None:
            return found[0].replace(r"\|", "|")  # only GitHub needs the backslash, in tables
        url = urlsplit(found["target"])
        if url.scheme or not url.path:
            return found[0]
        target = (page.parent / url.path).resolve()
        if not target.exists():
            sys.exit(f"{page.relative_to(ROOT)}: there is no file {url.path}; correct the link")
        if target.suffix not in COPIED_SUFFIXES:
            return found["text"]
        linked.add(target)
        path = os.path.relpath(place_of(target), place_of(page).parent)
        return f"[{found['text']}]({url._replace(path=path).geturl()})"

    return CODE_OR_LINK.sub(relink, page.read_text()), linked


def copy_pages(folder: Path) -> None:
    """Copy the manual into the folder, with all that it links to."""
    waiting = set(DOCS.rglob("*.md"))
    copied = set()
    while waiting:
        source = waiting.pop()
        copied.add(source)
        copy = folder / place_of(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".md":
            text, linked = relinked(source)
            copy.write_text(text)
            waiting |= linked - copied
        else:
            shutil.copyfile(source, copy)


def navigation() -> Navigation:
    """Read the site's tabs, sections and pages from the headings and lists of the index page."""
    tabs: Navigation = [{"Index": "index.md"}]
    tab = section = tabs
    for line in INDEX_LINE.finditer(INDEX.read_text()):
        if line["level"] == "##":
            tab = section = []
            tabs.append({line["heading"]: tab})
        elif line["level"] == "###":
            section = []
            tab.append({line["heading"]: section})
        else:
            page = (DOCS / line["page"]).resolve()
            section.append({line["title"]: str(place_of(page))})
    return tabs


class PageLinks(HTMLParser):
    """The anchors of one HTML file, its links, and what it loads."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.loaded: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: value or "" for name, value in attrs}
        self.anchors.add(values.get("id", ""))
        url = values.get("href") or values.get("src")
        if url:
            (self.links if tag == "a" else self.loaded).add(url)


def broken_links(site: Path) -> list[str]:
    """Return a line for each link of a built site that leads nowhere, and for each file that it loads from elsewhere."""
    files = [path for path in site.rglob("*.html") if path.name != "404.html"]  # its links depend on the server's path
    pages = {path.resolve(): PageLinks(path) for path in files}
    problems = []
    for path, page in pages.items():
        for link in page.links | page.loaded:
            url = urlsplit(link)
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            problem = ""
            if url.scheme or url.netloc:
                problem = "it is loaded from another server" if link in page.loaded else ""
            elif not target.exists():
                problem = "there is no such file"
            elif target in pages and unquote(url.fragment) not in pages[target].anchors:
                problem = "there is no such heading"
            if problem:
                problems.append(f"{path.relative_to(site.resolve())}: {link}: {problem}")
    return sorted(problems)


def build(folder: Path) -> Path:
    """Build the site in the folder, which is emptied first. Returns the folder with the HTML."""
    shutil.rmtree(folder, ignore_errors=True)
    copy_pages(folder / "pages")
    settings = folder / "mkdocs.yml"
    settings.write_text(f"{SETTINGS}nav: {json.dumps(navigation())}\n")
    command = [sys.executable, "-m", "zensical", "build", "--config-file", str(settings)]
    if subprocess.run(command, cwd=folder, check=False).returncode:
        sys.exit("Zensical could not build the site; its messages are above")
    return folder / "site"


def main() -> None:
    site = build(ROOT / "build/manual")
    if problems := broken_links(site):
        sys.exit("\n".join(problems))
    print("The site is built, and its links are checked. To read it at http://127.0.0.1:8000:\n")
    print(f"    python3 -m http.server --bind 127.0.0.1 --directory {os.path.relpath(site)}")


if __name__ == "__main__":
    main()

"""A container as a website: one state for S3's website configuration and Swift's X-Container-Meta-Web-* headers.

Problem: both dialects name an index page and a page for what is missing. The rest belongs to one of them: routing rules to
S3; listings, the page for 401 and the type of directory markers to Swift.

Idea: as with CORS (proxy.store.bucket_settings.cors), the two shared values are kept as they were set. Where S3's document
exists it has them, and a change by Swift is written into it, so that its routing rules stay. Without one, Swift's metadata
has them, and S3 is shown a document made of it.

    Web-Index: index.html      IndexDocument with the Suffix index.html
    Web-Error: error.html      ErrorDocument with the Key 404error.html

An error document whose key does not begin with 404 is S3's alone, and an index page with a slash in its name Swift's alone.

Rejected: writing both forms. Release 0.2 changes only the document, and the two would drift apart.

Invariants: pure; every stored text parses, and what is damaged serves no pages.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

import orjson

from proxy.store.model import Metadata

WEBSITE: Final = "sys:website"
"""S3's configuration, validated and as JSON."""
WEB_PREFIX: Final = "meta:web-"
_INDEX: Final = "meta:web-index"
_ERROR: Final = "meta:web-error"
SHARED_ITEMS: Final = (_INDEX, _ERROR)
_MISSING: Final = "404"
_SHOWN_BYTES_MAX: Final = 256
"""The length of one of Swift's headers: as long as its clients may set it."""


@dataclass(frozen=True, slots=True)
class StaticWeb:
    """What Swift's headers say of a container's pages; "" for what is not set."""

    index: str = ""
    error: str = ""
    """An error page is called by its status, followed by this."""
    listings: str = ""
    """As the client wrote it: any value makes the container a website, and only a yes shows listings."""
    listings_label: str = ""
    listings_css: str = ""
    directory_type: str = ""
    from_s3: bool = False
    """Nothing but S3's document says so."""


def static_web_of(metadata: Metadata) -> StaticWeb | None:
    """The pages that a container's metadata makes; None where it says nothing of them."""
    shown = with_web_headers(metadata)
    names = ("index", "error", "listings", "listings-label", "listings-css", "directory-type")
    index, error, listings, label, css, directory_type = (shown.get(WEB_PREFIX + name, "").strip() for name in names)
    if not (index or error or listings or directory_type):
        return None
    from_s3 = not any(name.startswith(WEB_PREFIX) for name in metadata)
    return StaticWeb(index, error, listings, label, css, directory_type, from_s3)


def website_of(metadata: Metadata) -> str:
    """S3's configuration as JSON: the stored one, or what Swift's headers say; "" where there is none."""
    if WEBSITE in metadata or _INDEX not in metadata:
        return metadata.get(WEBSITE, "")
    return _document({}, metadata)


def website_changes(document: str) -> dict[str, str]:
    """The change of a container's metadata that makes this S3's configuration; "" removes it."""
    return {WEBSITE: document, **dict.fromkeys(SHARED_ITEMS, "")}


def with_web_headers(metadata: Metadata) -> Metadata:
    """A container's metadata as Swift shows it: with the headers that say what S3's document says."""
    site = _stored(metadata)
    if "IndexDocument" not in site:
        return metadata
    key = site.get("ErrorDocument", {}).get("Key", "")
    shown = {_INDEX: site["IndexDocument"].get("Suffix", ""), _ERROR: key[3:] if key.startswith(_MISSING) else ""}
    others = {name: value for name, value in metadata.items() if name not in shown}
    return others | {name: value for name, value in shown.items() if 0 < len(value.encode()) <= _SHOWN_BYTES_MAX}


def web_header_changes(metadata: Metadata, changes: Mapping[str, str]) -> dict[str, str]:
    """Changes that a Swift client asks for, with the shared ones written into S3's document where there is one."""
    asked = {name: changes[name] for name in SHARED_ITEMS if name in changes}
    site = _stored(metadata)
    if not asked or not site or ("IndexDocument" not in site and not asked.get(_INDEX)):
        return dict(changes)
    shown = with_web_headers(metadata)
    others = {name: value for name, value in changes.items() if name not in asked}
    if all(shown.get(name, "") == value for name, value in asked.items()):
        return others
    wanted = {name: asked.get(name, shown.get(name, "")) for name in SHARED_ITEMS}
    site.pop("RedirectAllRequestsTo", None)
    if wanted[_ERROR] != shown.get(_ERROR, ""):
        site.pop("ErrorDocument", None)
    document = _document(site, wanted)
    return others | (website_changes(document) if document else {WEBSITE: "", **wanted})


def _document(site: Mapping[str, Any], items: Metadata) -> str:
    """`site` with the pages that Swift's items name; "" where S3 can't have such an index page."""
    index, error = (items.get(name, "").strip() for name in SHARED_ITEMS)
    if not index or "/" in index:
        return ""
    pages = {"IndexDocument": {"Suffix": index}}
    if error:
        pages["ErrorDocument"] = {"Key": _MISSING + error}
    elif "ErrorDocument" in site:
        pages["ErrorDocument"] = site["ErrorDocument"]
    return orjson.dumps(pages | {name: value for name, value in site.items() if name not in pages}).decode()


def _stored(metadata: Metadata) -> dict[str, Any]:
    if WEBSITE not in metadata:
        return {}
    try:
        site = orjson.loads(metadata[WEBSITE])
    except ValueError:
        return {}
    return site if isinstance(site, dict) else {}

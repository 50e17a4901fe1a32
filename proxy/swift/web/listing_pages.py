"""A pseudo-directory as a web page.

Style sheets and scripts depend on the ids and classes of Swift's listing, and some clients parse it, so the markup is the
same as that of Swift's middleware staticweb.

Invariants: pure; names, labels and types stay text, in elements and in attributes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from typing import Any, Final
from urllib.parse import quote

from proxy.store.bucket_settings.websites import StaticWeb

_UNITS: Final = ("", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei")
_BLANK: Final = "&nbsp;"
_HEADING_STYLE: Final = "h1 {font-size: 1em; font-weight: bold;}"
_TABLE_STYLE: Final = (
    "th {text-align: left; padding: 0px 1em 0px 1em;}",
    "td {padding: 0px 1em 0px 1em;}",
    "a {text-decoration: none;}",
)
_COLUMNS: Final = ("Name", "Size", "Date")


def listing_page(
    web: StaticWeb, path: str, prefix: str, rows: Sequence[Mapping[str, Any]], query: str, *, parent: bool
) -> bytes:
    """The page of a JSON listing's rows. `query` is appended to each link; `parent`: one leads a level up."""
    title = _title(web, path)
    lines = [
        *("<!DOCTYPE html>", "<html>", " <head>", f"  <title>{title}</title>"),
        *_style(web, prefix, _TABLE_STYLE),
        *(" </head>", " <body>", f'  <h1 id="title">{title}</h1>', '  <table id="listing">', '   <tr id="heading">'),
        *(f'    <th class="col{column.lower()}">{column}</th>' for column in _COLUMNS),
        "   </tr>",
    ]
    query = escape(query)
    if parent:
        lines += _row('id="parent" class="item"', f'<a href="../{query}">../</a>')
    for row in rows:
        if "subdir" in row:
            lines += _row('class="item subdir"', _link(row["subdir"][len(prefix) :], query))
    for row in rows:
        if "name" in row:
            types = " ".join(f"type-{escape(part)}" for part in row["content_type"].lower().split("/"))
            date = row["last_modified"].partition(".")[0].replace("T", " ")
            lines += _row(f'class="item {types}"', _link(row["name"][len(prefix) :], query), _size(row["bytes"]), date)
    return "\n".join((*lines, "  </table>", " </body>", "</html>", "")).encode()


def disabled_page(web: StaticWeb, path: str, prefix: str) -> bytes:
    """What stands in place of a listing that the owner has not turned on."""
    head = "\n".join((f"<title>{_title(web, path)}</title>", *_style(web, prefix, ("p {font-size: 2}",))))
    text = (
        "  <h1>Web Listing Disabled</h1>   <p>The owner of this web site has disabled web listing."
        "   <p>If you are the owner of this web site, you can enable   web listing by setting"
        " X-Container-Meta-Web-Listings.</p>"
    )
    if web.index:
        text += (
            "<h1>Index File Not Found</h1> <p>The owner of this web site has set "
            f" <b>X-Container-Meta-Web-Index: {escape(web.index)}</b>.  However, this file is not found.</p>"
        )
    return f"<!DOCTYPE html>\n<html>\n<head>\n{head}\n</head>\n<body>{text} </body>\n</html>\n".encode()


def _title(web: StaticWeb, path: str) -> str:
    """A label stands for /v1/ACCOUNT/CONTAINER."""
    shown = f"{web.listings_label}/{'/'.join(path.split('/')[4:])}" if web.listings_label else path
    return f"Listing of {escape(shown)}"


def _style(web: StaticWeb, prefix: str, rules: Sequence[str]) -> list[str]:
    css = web.listings_css
    if not css:
        return ['  <style type="text/css">', *(f"   {rule}" for rule in (_HEADING_STYLE, *rules)), "  </style>"]
    absolute = css.startswith(("/", "http://", "https://"))
    address = quote(css, ":/") if absolute else "../" * prefix.count("/") + quote(css)
    return [f'  <link rel="stylesheet" type="text/css" href="{address}" />']


def _row(attributes: str, name: str, size: str = _BLANK, date: str = _BLANK) -> list[str]:
    cells = zip(_COLUMNS, (name, size, date), strict=True)
    return [
        f"   <tr {attributes}>",
        *(f'    <td class="col{column.lower()}">{content}</td>' for column, content in cells),
        "   </tr>",
    ]


def _link(name: str, query: str) -> str:
    return f'<a href="./{quote(name).replace(".", "%2E")}{query}">{escape(name)}</a>'


def _size(size_bytes: int) -> str:
    """`1023`, `1Ki`, `2Mi`: rounded at each step."""
    number, unit = size_bytes, 0
    while number >= 1024 and unit < len(_UNITS) - 1:
        number, unit = round(number / 1024), unit + 1
    return f"{number}{_UNITS[unit]}"

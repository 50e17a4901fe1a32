"""Turns the values of view.py into HTML for one visitor.

Invariant: every text is escaped, and characters that are invisible or reorder their neighbours are replaced by a sign. So
two names that differ only in those look different, and `gpj.exe` can't pose as `exe.jpg`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import cache
from typing import Final, get_args

from heroicons.jinja import heroicon_outline
from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup, escape

from ringstead.api.console.frame.assets import asset_url
from ringstead.api.console.frame.routes import Group, Route
from ringstead.api.console.frame.tables import text_of, window
from ringstead.api.console.frame.view import Button, Custom, Page, url
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text

_INVISIBLE: Final = re.compile(
    r"[\x00-\x1f\x7f-\x9f\xad\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\ud800-\udfff]"
)
_CONTROL_PICTURES: Final = 0x2400
_TIME_S_MAX: Final = 253_402_300_799
"""The end of the year 9999."""


def visible(text: str, keep: str = "") -> str:
    """The text with a sign for each invisible character, except those in `keep`."""

    def sign(match: re.Match[str]) -> str:
        code = ord(match[0])
        return match[0] if match[0] in keep else chr(_CONTROL_PICTURES + code) if code < 0x20 else f"[U+{code:04X}]"

    return _INVISIBLE.sub(sign, text)


@cache
def _icon(name: str) -> str:
    return name and heroicon_outline(name, size=None, **{"class": "icon"})


@cache
def environment() -> Environment:
    """The templates, each compiled when it is first used."""
    made = Environment(
        loader=PackageLoader("ringstead.api.console"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
        finalize=lambda value: visible(value) if type(value) is str else value,
    )
    made.filters.update(
        lines=lambda text: escape(visible(text.replace("\r\n", "\n"), keep="\n\t")),
        iso=lambda at_s: datetime.fromtimestamp(min(at_s, _TIME_S_MAX), UTC).isoformat(timespec="seconds"),
    )
    made.globals.update(
        element_id=lambda *parts: "e" + hashlib.sha256(ascii(parts).encode()).hexdigest()[:16],
        icon=_icon,
        kind_of=lambda value: type(value).__name__,
        size_text=size_text,
        static=asset_url,
        text_of=text_of,
        tuple=tuple,
        url=url,
        window=window,
    )
    return made


class Renderer:
    """Renders one answer. `page` is None for the content of a dialog."""

    def __init__(self, routes: Mapping[str, Route], visit: Visit, page: Page | None = None) -> None:
        self._routes = routes
        self._visit = visit
        self._page = page

    def render(self, template: str, /, **values: object) -> str:
        context = {
            "visit": self._visit,
            "page": self._page,
            "custom": self._custom,
            "here": self._here,
            "navigation": self._navigation,
            "offered": self._offered,
            "offered_buttons": self._offered_buttons,
            "offered_routes": lambda paths: list(filter(None, map(self._offered, paths))),
        }
        return environment().get_template(template).render(context | values)

    def _custom(self, block: Custom) -> Markup:
        return Markup(self.render(block.template, **block.values))

    def _offered(self, path: str) -> Route | None:
        route = self._routes.get(path)
        return route if route is not None and route.allows(self._visit) else None

    def _offered_buttons(self, buttons: Iterable[Button]) -> list[Button]:
        return [button for button in buttons if self._offered(button.path)]

    def _here(self, prefix: str = "", **changes: object) -> str:
        return url(self._visit.path, self._visit.query | {prefix + name: str(value) for name, value in changes.items()})

    def _navigation(self) -> dict[str, list[tuple[Route, bool]]]:
        """The entries of each group, and whether each is the current one."""
        entries = [(one.menu, one) for one in self._routes.values() if one.menu and one.allows(self._visit)]
        above = [route.path for _, route in entries if f"{self._visit.path}/".startswith(f"{route.path}/")]
        current = max(above, key=len, default="")
        groups: dict[str, list[tuple[Route, bool]]] = {}
        for menu, route in sorted(entries, key=lambda entry: (get_args(Group).index(entry[0].group), entry[0].order)):
            groups.setdefault(menu.group, []).append((route, route.path == current))
        return groups

"""Filtering, sorting and paging, and how odd characters are shown."""

from __future__ import annotations

from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.render import visible
from ringstead.api.console.frame.tables import PAGE_ROWS, window
from ringstead.api.console.frame.view import Size, Table

TABLE = Table(range(10_000), {"Name": lambda number: f"Web-{number}", "Size": lambda number: Size(10_000 - number)})


def shown(**query: str) -> list[int]:
    return list(window(TABLE, Inputs(query.items())).items)


def test_order_is_by_value():
    """Numbers in names count as numbers, and sizes as sizes."""
    assert shown(sort="Name") == shown(sort="-Size") == shown(sort="unknown") == list(range(PAGE_ROWS))
    assert shown(sort="Size")[0] == 9999


def test_the_filter_sees_all_pages():
    """All words must match, in any case, and a page beyond the end is the last."""
    assert shown(q="WEB 9876", page="40") == [9876]
    assert shown(page="201")[-1] == 9999


def test_invisible_characters_get_signs():
    """Control and direction characters do; scripts and joined emoji stay."""
    assert visible("a\x00\n\x7f\u202e\udc80") == "a␀␊[U+007F][U+202E][U+DC80]"
    assert visible("東京 👩\u200d🔧") == "東京 👩\u200d🔧"

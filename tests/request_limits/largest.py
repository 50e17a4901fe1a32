"""Values of a given size that are costly to read, and the sizes that refusals state."""

from __future__ import annotations

import re
from functools import cache, lru_cache

from tests.support.sizes import FULL_SIZE

# Names and separators; brackets, and a pattern that backtracks; digits; what needs escaping; white space.
_UNITS = ("a", "a,", "(a*[{", "1", '<é%"', " \n")
_FORMS = {
    "cidr|prefixes|allowed|destination": "10.{1}.{2}.{3}/32",
    "macs?$|mac_": "02:00:00:{1:02x}:{2:02x}:{3:02x}",
    "address|dns|nexthop|start|end$": "10.{1}.{2}.{3}",
    "trait": "CUSTOM_{0}",
}
_STATED = re.compile(r"(?:at most|than|up to|1 to|can have|the most is) (\d[\d,]*)( [KM]iB)?")


@lru_cache(8)
def texts(length: int) -> list[str]:
    """Texts of this length. The usual size has only the first kind."""
    return [(unit * (length // len(unit) + 1))[:length] for unit in (_UNITS if FULL_SIZE else _UNITS[:1])]


def item(field: str, number: int) -> str:
    """The item with this number in a list of texts. It is valid where the field's name tells how."""
    return form_of(field).format(number, *number.to_bytes(3))


@cache
def form_of(field: str) -> str:
    """The format of an item, for its number and that number's three bytes."""
    return next((form for pattern, form in _FORMS.items() if re.search(pattern, field)), "n{0}")


def stated_limit(refusal: str, tried: int) -> int | None:
    """The size that a refusal allows, if it is below the one that was tried."""
    units = {"": 1, " KiB": 1 << 10, " MiB": 1 << 20}
    sizes = [int(digits.replace(",", "")) * units[unit] for digits, unit in _STATED.findall(refusal[-1000:])]
    return next((size for size in sizes if 0 < size < tried), None)

"""Glance's filters of a list of images. A parameter that is no field is the name of a property. Pure."""

from __future__ import annotations

import csv
import operator
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import Final

from ringstead.api.core.call import Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields

Test = Callable[[Json], object]

FILTERS_MAX: Final = 200
"""Each is applied to every image. An image has at most 128 tags."""
_NO_FILTERS: Final = ("limit", "marker", "sort", "sort_key", "sort_dir", "member_status")
_COMPARISONS: Final = {
    "gt": operator.gt,
    "gte": operator.ge,
    "eq": operator.eq,
    "neq": operator.ne,
    "lt": operator.lt,
    "lte": operator.le,
}


def matching(images: Iterable[Json], query: list[tuple[str, str]]) -> list[Json]:
    """The images that pass all filters. Hidden images are listed only on request. Raises ApiError."""
    default = [] if "os_hidden" in dict(query) else [("os_hidden", "false")]
    tests = [_test(name, text) for name, text in (*query, *default) if name not in _NO_FILTERS]
    if len(tests) > FILTERS_MAX + len(default):
        raise ApiError(400, f"a list of images takes at most {FILTERS_MAX} filters; write in:A,B for several values")
    return [image for image in images if all(test(image) for test in tests)]


def _test(name: str, text: str) -> Test:
    field = Fields({name: text})
    match name:
        case "os_hidden" | "protected":
            flag = field.flag(name)
            return lambda image: image[name] == flag
        case "visibility":
            field.choice(name, ("public", "private", "shared", "community", "all"))
            return lambda image: text in ("all", image[name])
        case "tag":
            return lambda image: text in image["tags"]
        case "size_min" | "size_max":
            size, compare = field.integer(name, maximum=2**63 - 1), operator.ge if name == "size_min" else operator.le
            return lambda image: image["size"] is not None and compare(image["size"], size)
        case "created_at" | "updated_at":
            return _time_test(field, name)
    wanted = {text.removeprefix("eq:")}
    if text.startswith("in:") and text.isprintable():
        wanted = {each for row in csv.reader([text[3:]], escapechar="\\") for each in row}
    return lambda image: image.get(name) is not None and str(image[name]) in wanted


def _time_test(field: Fields, name: str) -> Test:
    word, _, rest = field.text(name).partition(":")
    try:
        moment = datetime.fromisoformat(rest if word in _COMPARISONS else field.text(name))
    except ValueError:
        raise field.wrong(name, "must be written like gte:2026-12-17T00:00:00Z") from None
    moment, compare = moment.replace(tzinfo=moment.tzinfo or UTC), _COMPARISONS.get(word, operator.eq)
    return lambda image: compare(datetime.fromisoformat(image[name]), moment)

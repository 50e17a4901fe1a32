"""The fields of a JSON request, read with their types.

A wrong or missing field is a 400 that names it. null counts as absent; `in` tells the two apart. Numbers and truth values
may come as text, which OpenStack accepts and its clients use.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

import trio

from ringstead.api.core.errors import ApiError

T = TypeVar("T")

TEXT_CHARS_MAX: Final = 255
ITEMS_MAX: Final = 2000
"""The items of one list or object. An item may cost a look-up in the database, and 1 MiB holds 250,000 of them."""
NUMBER_MAX: Final = 2**31 - 1
_NUMBER: Final = re.compile(r"-?[0-9]{1,19}")
_TRUTH: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


class Fields:
    """One JSON object, or a query. A method that is given no default requires its field. All raise ApiError."""

    def __init__(self, values: object, path: str = "") -> None:
        if not isinstance(values, Mapping):
            raise ApiError(400, f"{path or 'the body'} must be a JSON object")
        if len(values) > ITEMS_MAX:
            raise ApiError(400, f"{path or 'the request'} must have at most {ITEMS_MAX} fields")
        self.values: Mapping[str, Any] = values
        self._prefix = f"{path}." if path else ""

    def __contains__(self, name: str) -> bool:
        return name in self.values

    def only(self, *names: str, **harmless: object) -> Fields:
        """Refuse all fields but `names`, so that none is ignored. One of `harmless` passes with just that value."""
        for name, value in self.values.items():
            if name not in names and value is not None and (name not in harmless or harmless[name] != value):
                raise self.wrong(name[:TEXT_CHARS_MAX], "is not supported; leave it out")
        return self

    def wrong(self, name: str, why: str) -> ApiError:
        return ApiError(400, f"{self._prefix}{name} {why}")

    def text(self, name: str, default: str | None = None, *, chars_max: int = TEXT_CHARS_MAX) -> str:
        """Text without NUL, which PostgreSQL can't store."""
        return self._text(name, self._get(name, default), chars_max)

    def binary(self, name: str, chars_max: int) -> bytes:
        """Bytes in Base64; empty if absent."""
        try:
            return base64.b64decode("".join(self.text(name, "", chars_max=chars_max).split()), validate=True)
        except ValueError:
            raise self.wrong(name, "must be Base64") from None

    def choice(self, name: str, choices: tuple[str, ...], default: str | None = None) -> str:
        value = self.text(name, default)
        if value not in choices and value != default:
            raise self.wrong(name, f"must be one of {', '.join(choices)}")
        return value

    def integer(self, name: str, default: int | None = None, *, minimum: int = 0, maximum: int = NUMBER_MAX) -> int:
        """A whole number. The default may be outside the range."""
        if default is not None and self.values.get(name) is None:
            return default
        text = str(self._get(name, None))
        if not _NUMBER.fullmatch(text) or not minimum <= int(text) <= maximum:
            raise self.wrong(name, f"must be a whole number from {minimum} to {maximum}")
        return int(text)

    def flag(self, name: str, default: bool | None = None) -> bool:
        value = _TRUTH.get(str(self._get(name, default)).lower())
        if value is None:
            raise self.wrong(name, "must be true or false")
        return value

    def texts(self, name: str, *, chars_max: int = TEXT_CHARS_MAX) -> tuple[str, ...]:
        return tuple(self._text(name, value, chars_max) for value in self._list(name))

    def text_map(self, name: str) -> dict[str, str]:
        """Texts by name, such as metadata; empty if absent."""
        inner = self.part(name, required=False)
        return {self._text(name, key, TEXT_CHARS_MAX): inner.text(key) for key in inner.values}

    def part(self, name: str, *, required: bool = True) -> Fields:
        return Fields(self._get(name, None if required else {}), self._prefix + name)

    def parts(self, name: str) -> list[Fields]:
        return [Fields(value, f"{self._prefix}{name}[{index}]") for index, value in enumerate(self._list(name))]

    def _get(self, name: str, default: object) -> object:
        value = self.values.get(name)
        if value is None and default is None:
            raise self.wrong(name, "is required")
        return default if value is None else value

    def _list(self, name: str) -> list[object]:
        value = self._get(name, [])
        if not isinstance(value, list):
            raise self.wrong(name, "must be a list")
        if len(value) > ITEMS_MAX:
            raise self.wrong(name, f"must have at most {ITEMS_MAX} items")
        return value

    def _text(self, name: str, value: object, chars_max: int) -> str:
        if not isinstance(value, str) or len(value) > chars_max or "\x00" in value:
            raise self.wrong(name, f"must be text of at most {chars_max} characters, without NUL")
        return value


async def read_each(read: Callable[[Fields], T], parts: Iterable[Fields]) -> tuple[T, ...]:
    """Read the objects of a list. There may be thousands, so other tasks run between them."""
    found = []
    for part in parts:
        found.append(read(part))
        await trio.lowlevel.checkpoint()
    return tuple(found)

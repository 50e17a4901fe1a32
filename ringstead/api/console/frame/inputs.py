"""What a visitor sent in query and form, read as typed values. What makes no sense is refused with the field's name."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable
from typing import Final
from urllib.parse import parse_qsl

from ringstead.api.console.frame.view import Refused
from ringstead.settings.sizes import Base, parse_size

FIELDS_MAX: Final = 12_000
"""Enough for the 10,000 parts of an upload."""
TEXT_CHARS_MAX: Final = 128 << 10
"""Of one field. User data, keys and certificates have 64 KiB, before line breaks are doubled."""
_SIZE_BYTES_MAX: Final = 1 << 62


def decode(data: bytes) -> list[tuple[str, str]]:
    """The pairs of a query or an URL-encoded form. Raises Refused."""
    try:
        return parse_qsl(data.decode(), keep_blank_values=True, errors="strict", max_num_fields=FIELDS_MAX)
    except ValueError:
        raise Refused(f"Send UTF-8 text in at most {FIELDS_MAX:,} fields.") from None


def cookie_value(header: str, name: str) -> str:
    """The last cookie of this name; "" if there is none.

    Ours are never quoted. Starlette unquotes every cookie, which takes quadratic time in older Pythons, such as 3.11.7.
    """
    pairs = (pair.partition("=") for pair in reversed(header.split(";")))
    return next((value.strip() for key, _, value in pairs if key.strip() == name), "")


class Inputs:
    """Values by name. Without a default, a missing or empty value is refused."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        self._values: dict[str, list[str]] = {}
        self.extend(pairs)

    def extend(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Add values behind those that are there."""
        for name, value in pairs:
            self._values.setdefault(name, []).append(value)

    def all(self, name: str) -> list[str]:
        return self._values.get(name, [])

    def whole(self, name: str) -> str:
        """Return a field as it was sent, however long: for templates and lists of parts. It may be empty."""
        return next(iter(self.all(name)), "")

    def exact(self, name: str, default: str | None = None) -> str:
        """Return a field as it was sent: for passwords and the names of existing things."""
        if len(value := self.whole(name)) > TEXT_CHARS_MAX:
            raise Refused(f"Enter at most {TEXT_CHARS_MAX:,} characters.", field=name)
        return _or_default(name, value, default)

    def text(self, name: str, default: str | None = None) -> str:
        """Return a field as it was meant: without a byte order mark, carriage returns and surrounding space."""
        return _or_default(name, self.exact(name, "").lstrip("\ufeff").replace("\r\n", "\n").strip(), default)

    def flag(self, name: str) -> bool:
        return self.text(name, "").lower() not in ("", "0", "false", "off", "no")

    def choice(self, name: str, choices: Collection[str], default: str | None = None) -> str:
        value = self.text(name, default)
        if value not in choices:
            raise Refused(f"Choose one of: {', '.join(choices)}.", field=name)
        return value

    def integer(self, name: str, default: int | None = None, *, least: int = 0, most: int = 2**31 - 1) -> int:
        text = self.text(name, "")
        if not text and default is not None:
            return default
        if not re.fullmatch(r"-?[0-9]{1,19}", text) or not least <= int(text) <= most:
            raise Refused(f"Enter a whole number from {least:,} to {most:,}.", field=name)
        return int(text)

    def number(self, name: str) -> float:
        """A finite number that is not negative."""
        try:
            value = float(self.text(name))
        except ValueError:
            value = math.nan
        if not 0 <= value < math.inf:
            raise Refused("Enter a number such as 100 or 2.5.", field=name)
        return value

    def size_bytes(self, name: str, default: int | None = None) -> int:
        """A size with a unit, in powers of 1024. A bare number is refused: nobody means 20 bytes by `20`."""
        text = self.text(name, "")
        if not text and default is not None:
            return default
        size = parse_size(text, Base.BINARY)
        if size is not None and size <= _SIZE_BYTES_MAX and (size == 0 or text[-1].isalpha()):
            return int(size)
        raise Refused("Enter a size with its unit, such as 512 MiB, 20 GiB or 1.5 TiB.", field=name)


def _or_default(name: str, value: str, default: str | None) -> str:
    if value:
        return value
    if default is None:
        raise Refused(f"The {name.replace('_', ' ')} is missing.", field=name)
    return default

"""The limits of a stack's source, and the meter that enforces those on work.

Problem: a few lines can describe gigabytes, through aliases, `repeat`, `str_replace` or templates that nest each other.

Idea: one measure for time and memory. A value weighs its characters plus `NODE_BYTES` for each item, and whoever builds
a value pays for it first. Rejected: a deadline, by which a stack would be valid on an idle controller only.
"""

from __future__ import annotations

from typing import Final

from scheduler.stacks.hot.errors import TooLarge
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.sizes import size_of

MIB: Final = 1 << 20
NODE_BYTES: Final = 64
"""About what Python needs for an item of a list or map."""
SOURCE_BYTES_MAX: Final = 8 * MIB
FILES_MAX: Final = 1000
PARSED_BYTES_MAX: Final = 32 * MIB
"""All templates and environments, with their aliases expanded."""
VALUE_BYTES_MAX: Final = 16 * MIB
"""One resource, one output, or the parameters of one stack."""
WORK_BYTES_MAX: Final = 128 * MIB
DEPTH_MAX: Final = 64
NESTING_MAX: Final = 10
"""Heat allows 5. A group is a level."""
RESOURCES_MAX: Final = 5000
NAME_LENGTH_MAX: Final = 255
TYPE_LENGTH_MAX: Final = 2048
"""A type may be a template's URL. Each of the resource's events repeats it."""
DECLARED_COUNT_MAX: Final = 5000
"""The parameters of one template, and its outputs."""
WARNINGS_MAX: Final = 50
"""Those that a plan shows. A template with more wrong outputs, or more wrong conditions, is refused."""
PROPERTY_ITEMS_MAX: Final = 20_000
PROPERTY_CHARS_MAX: Final = MIB
"""What a type may turn into requests to the cloud. It does so in the controller's event loop."""
_PACE_BYTES: Final = 32 << 10
"""About half a millisecond of work."""

TOO_DEEP: Final = f"lists and maps are nested more than {DEPTH_MAX} deep; flatten them"
TOO_MANY: Final = f"a stack can have {RESOURCES_MAX:,} resources with those of its nested stacks; split it"
TOO_MUCH: Final = (
    f"the stack's values take more than {WORK_BYTES_MAX // MIB} MiB to compute; split the stack, or repeat less"
)


class Meter:
    """Counts what one task builds. Raises TooLarge."""

    def __init__(self, limit_bytes: int = VALUE_BYTES_MAX) -> None:
        self.limit_bytes = limit_bytes
        self.spent_bytes = 0
        self._paced_bytes = 0
        pace()

    def spend(self, size_bytes: int) -> None:
        """Add to the count, and give way to other work now and then. Raises TooLarge beyond the limit."""
        self.spent_bytes += size_bytes
        if self.spent_bytes > self.limit_bytes:
            raise TooLarge(
                f"this expands to more than {self.limit_bytes // MIB} MiB or {self.limit_bytes // NODE_BYTES:,} "
                "items; repeat less, or use smaller values"
            )
        if self.spent_bytes - self._paced_bytes > _PACE_BYTES:
            announced_bytes = self.spent_bytes - self._paced_bytes
            self._paced_bytes = self.spent_bytes
            pace(announced_bytes)

    def rewind(self, spent_bytes: int) -> None:
        """Go back to an earlier count, because the work since then is thrown away."""
        self.spent_bytes = self._paced_bytes = spent_bytes

    def weigh(self, value: object, depth: int = 0) -> None:
        """Add a value's size to the count.

        A shared part counts each time, because it is stored each time. Raises TooLarge.
        """
        if isinstance(value, str):
            self.spend(len(value))
        elif isinstance(value, dict | list):
            if depth >= DEPTH_MAX:
                raise TooLarge(TOO_DEEP)
            items = (*value, *value.values()) if isinstance(value, dict) else value
            self.spend(NODE_BYTES * len(items))
            is_long = len(items) > _PACE_BYTES // NODE_BYTES
            for item in paced(items) if is_long else items:
                self.weigh(item, depth + 1)


def check_copies(value: object, count: int) -> None:
    """Raise TooLarge if `count` copies of a value exceed a stack's limit. A group asks before it repeats its member."""
    meter = Meter()
    meter.weigh(value)
    if meter.spent_bytes * count > WORK_BYTES_MAX:
        raise TooLarge(TOO_MUCH)


def check_properties_size(properties: object) -> None:
    """Refuse properties that are too large to become requests to the cloud. Raises TooLarge."""
    size = size_of(properties)
    if size.items > PROPERTY_ITEMS_MAX or size.chars > PROPERTY_CHARS_MAX:
        raise TooLarge(
            f"the properties of this type can have {PROPERTY_ITEMS_MAX:,} items and {PROPERTY_CHARS_MAX // MIB} MiB; "
            "split the resource, or let servers download large files from a bucket"
        )


class Total:
    """A sum over a tree of stacks. A step that is repeated replaces its earlier share."""

    def __init__(self, limit: int, refusal: str) -> None:
        self._limit = limit
        self._left = limit
        self._refusal = refusal
        self._shares: dict[tuple[str, ...], int] = {}

    @property
    def used(self) -> int:
        """Return the sum of all shares."""
        return self._limit - self._left

    def set(self, key: tuple[str, ...], share: int) -> None:
        """Set or replace the share of a key, which begins with the path of its stack. Raises TooLarge beyond the limit."""
        growth = share - self._shares.get(key, 0)
        self._left -= growth  # without a call in between, so that no other thread can interfere
        self._shares[key] = share
        if self._left < 0:
            raise TooLarge(self._refusal)

    def forget(self, path: str) -> None:
        """Drop the shares of a stack and of those below it."""
        freed = sum(self._shares.pop(key, 0) for key in list(self._shares) if key[0].startswith(path))
        self._left += freed

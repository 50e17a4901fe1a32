"""Tags, metadata and descriptions. Pure. All are text, and case matters."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ringstead_common.messages import short
from scheduler.errors import QuotaExceeded, RequestError
from scheduler.records.types import LEAVE_ZONE, ServerRecord

TAGS_MAX: Final = 50
TAG_CHARACTERS_MAX: Final = 60
KEYS_MAX: Final = 128
TEXT_BYTES_MAX: Final = 255
DESCRIPTION_CHARACTERS_MAX: Final = 255
_TOO_MANY: Final = f"there can be at most {KEYS_MAX} metadata keys"


@dataclass(frozen=True, slots=True)
class Labels:
    """A change of tags and metadata. Removals come first; `clear_*` removes all. Removing what is absent is no error."""

    tags: tuple[str, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    remove_tags: tuple[str, ...] = ()
    remove_keys: tuple[str, ...] = ()
    clear_tags: bool = False
    clear_metadata: bool = False


def labelled(server: ServerRecord, change: Labels) -> ServerRecord:
    """The server after the change. Raises RequestError, QuotaExceeded."""
    check_tags(change.tags)
    if (leaves := change.metadata.get(LEAVE_ZONE, "false")).lower() not in ("true", "false"):
        raise RequestError(f"metadata {LEAVE_ZONE} is {short(leaves)!r}; write true or false")
    tags = {tag for tag in server.tags if not change.clear_tags and tag not in change.remove_tags} | {*change.tags}
    if len(tags) > TAGS_MAX:
        raise RequestError(f"a server has at most {TAGS_MAX} tags")
    metadata = _merged(server.metadata, change)
    if len(metadata) > KEYS_MAX:  # Nova's quota `metadata_items`
        used = len(server.metadata)
        raise QuotaExceeded(
            _TOO_MANY,
            project=server.project,
            resource="metadata_items",
            limit=KEYS_MAX,
            used=used,
            asked=len(metadata) - used,
        )
    return replace(server, tags=tuple(sorted(tags)), metadata=metadata)


def check_tags(tags: Iterable[str]) -> None:
    """Raise RequestError if a tag is malformed."""
    for tag in tags:
        if not 0 < len(tag) <= TAG_CHARACTERS_MAX or not tag.isprintable() or tag != tag.strip() or {*tag} & {*",/"}:
            raise RequestError(
                f"tag {short(tag)!r} must have 1 to {TAG_CHARACTERS_MAX} printable characters, no comma or slash, "
                "and no space at either end"
            )


def changed_metadata(present: Mapping[str, str], change: Labels) -> dict[str, str]:
    """The metadata after the change. Raises RequestError."""
    if len(metadata := _merged(present, change)) > KEYS_MAX:
        raise RequestError(_TOO_MANY)
    return metadata


def _merged(present: Mapping[str, str], change: Labels) -> dict[str, str]:
    for key, value in change.metadata.items():
        if not key or not all(text.isprintable() and len(text.encode()) <= TEXT_BYTES_MAX for text in (key, value)):
            raise RequestError(
                f"metadata {short(key)!r} needs a key; key and value are printable and have at most {TEXT_BYTES_MAX} bytes"
            )
    before = {} if change.clear_metadata else present
    return {key: value for key, value in before.items() if key not in change.remove_keys} | {**change.metadata}


def check_description(text: str) -> str:
    """Check a description, and return it. It may have several lines. Raises RequestError."""
    if len(text) > DESCRIPTION_CHARACTERS_MAX or not "".join(text.split()).isprintable():
        raise RequestError(f"a description has at most {DESCRIPTION_CHARACTERS_MAX} characters, all printable")
    return text

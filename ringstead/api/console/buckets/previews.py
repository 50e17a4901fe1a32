"""What of an object a browser may be shown. Pure.

Problem: whoever writes an object chooses its bytes and its content type. The S3 endpoint usually has the console's host
name, so a page that opens there is of the same site.

Idea: a signed URL fixes the answer's content type to one that runs no script, or makes it a download. HTML is shown as
text. SVG is shown by an `<img>`, which runs no script, from a URL that is a download when opened by itself.
"""

from __future__ import annotations

import codecs
import mimetypes
from typing import Final
from urllib.parse import quote

from ringstead_common.text import UTF16_MARKS

TEXT_BYTES_MAX: Final = 64 << 10
IMAGE_BYTES_MAX: Final = 32 << 20
_SVG: Final = "image/svg+xml"
_KINDS: Final = {
    **{f"image/{name}": "image" for name in ("png", "jpeg", "gif", "webp", "avif", "bmp", "svg+xml")},
    **{f"video/{name}": "video" for name in ("mp4", "webm", "ogg", "quicktime")},
    **{f"audio/{name}": "audio" for name in ("mpeg", "mp4", "ogg", "wav", "x-wav", "flac", "webm", "aac")},
    "application/pdf": "pdf",
}


def media_type(key: str, content_type: str) -> str:
    """The stored type; where that says nothing, the one that the name suggests."""
    stored = content_type.partition(";")[0].strip().lower()
    if stored and not stored.endswith("/octet-stream"):
        return stored
    return mimetypes.types_map.get(f".{key.rpartition('.')[2].lower()}", stored)


def kind_of(media: str) -> str:
    """`image`, `video`, `audio`, `pdf`, or empty for what may be text."""
    return _KINDS.get(media, "")


def response_overrides(key: str, media: str = "") -> dict[str, str]:
    """Parameters of a GET that shows an object of this type if that is safe, and saves it otherwise."""
    how = "inline" if media in _KINDS and media != _SVG else "attachment"
    overrides = {"response-content-disposition": disposition(key, how)}
    return overrides | ({"response-content-type": media} if media in _KINDS else {})


def disposition(key: str, how: str = "attachment") -> str:
    """Content-Disposition with the last part of a key as the file's name."""
    return f"{how}; filename*=UTF-8''{quote(key.rstrip('/').rpartition('/')[2], safe='')}"


def as_text(head: bytes) -> str | None:
    """The beginning of a text, which may end within a character; None for binary data."""
    encoding = "utf-16" if head.startswith(UTF16_MARKS) else "utf-8-sig"
    text = codecs.getincrementaldecoder(encoding)("replace").decode(head)
    return None if "\0" in text or text.count("\ufffd") > len(text) // 10 else text.replace("\r\n", "\n")

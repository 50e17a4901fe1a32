"""Which keys a plain S3 server may take for another key.

Problem: MinIO keeps objects in files, and other servers have a proxy in front that tidies paths. A request for `/report`
then reads, writes, tags, locks or deletes `report`, and is answered with success.

Idea: such a key is used only at a server that is known to keep keys apart. Elsewhere its replication fails visibly, and
read-through does not find it. Dot segments are used nowhere, because a tidied path could leave the bucket.

Seen with MinIO: it drops leading slashes, and stores `name/` as `name__XLDIR__`. It refuses doubled slashes, and segments
of `.` or `..`, also with spaces around them. It keeps apart keys that differ by a trailing slash, backslashes, case, spaces,
control characters or Unicode normalization.

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Mapping


def has_exact_keys(headers: Mapping[str, str]) -> bool:
    """Whether the server that sent these headers is known to keep all keys apart."""
    return headers.get("server") in ("AmazonS3", "Ringstead")


def key_obstacle(key: bytes, *, exact_keys: bool) -> str:
    """Why the key can't be used at a plain server; empty if it can."""
    segments = key.decode().removesuffix("/").split("/")
    if any((segment if exact_keys else segment.strip()) in (".", "..") for segment in segments):
        what = "a `.` or `..` segment"
    elif exact_keys:
        return ""
    elif "" in segments:
        what = "a leading or doubled slash"
    elif any(segment.endswith("__XLDIR__") for segment in segments):
        what = "a segment that ends in `__XLDIR__`"
    else:
        return ""
    return f"a key with {what} could name another object at this target; rename it"

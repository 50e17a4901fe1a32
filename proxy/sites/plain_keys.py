"""Which keys a plain S3 server may take for another key.

Problem: MinIO keeps objects in files, and other servers have a proxy in front that tidies paths. A request for `/report`
then writes, tags, locks or deletes `report`, and is answered with success.

Idea: no request names such a key, whatever the server is. Its objects fail visibly.

Seen with MinIO: it drops leading slashes, and stores `name/` as `name__XLDIR__`. It refuses doubled slashes, and segments
of `.` or `..`, also with spaces around them. It keeps apart keys that differ by a trailing slash, backslashes, case, spaces,
control characters or Unicode normalization.

Invariant: pure.
"""

from __future__ import annotations


def key_obstacle(key: bytes) -> str:
    """Why the key can't be sent to a plain server; empty if it can."""
    segments = key.decode().removesuffix("/").split("/")
    if "" in segments:
        what = "a leading or doubled slash"
    elif any(segment.strip() in (".", "..") for segment in segments):
        what = "a `.` or `..` segment"
    elif any(segment.endswith("__XLDIR__") for segment in segments):
        what = "a segment that ends in `__XLDIR__`"
    else:
        return ""
    return f"a key with {what} could name another object at this target; rename it"

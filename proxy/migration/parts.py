"""Where the parts of a multipart object begin, if the old server does not serve them by number.

Problem: a copy keeps its ETag only if it has the same parts. MinIO answers 416 for an empty last part, and for a number that
the upload skipped.

Idea: read such an object by ranges. GetObjectAttributes tells the sizes, but MinIO gives them as they are on its drives:
encrypted or compressed. Encryption adds a known amount. Otherwise the parts are taken to be as large as the first, as
nearly all clients make them. The ETag then shows whether the sizes were right.

Source: GetObjectAttributes in botocore's service model; cmd/object-handlers.go of MinIO.

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final

from proxy.s3.xml import child_text, children, parse

ASK_FOR_PARTS: Final = {"x-amz-object-attributes": "ObjectParts", "x-amz-max-parts": "10000"}
_PACKAGE_BYTES: Final = 64 * 1024
_OVERHEAD_BYTES: Final = 32
"""What MinIO's encryption adds to each package."""
_PART_BYTES_MIN: Final = 5 * 1024**2


def told_sizes(document: bytes) -> list[int]:
    """The parts' sizes in an answer to GetObjectAttributes. Raises MalformedDocument."""
    name = "getObjectAttributesResponse"  # as MinIO spells it
    root = parse(document, name if name.encode() in document else "GetObjectAttributesResponse")
    sizes = [child_text(part, "Size") for parts in children(root, "ObjectParts") for part in children(parts, "Part")]
    return [int(size) for size in sizes if size and size.isdecimal()]


def part_spans(size_bytes: int, count: int, told: Sequence[int], first_bytes: int) -> list[tuple[int, int]]:
    """Start and stop of each of an object's `count` parts; empty if no sizes add up."""
    decrypted = [size - _OVERHEAD_BYTES * -(-size // (_PACKAGE_BYTES + _OVERHEAD_BYTES)) for size in told]
    even = [first_bytes] * (count - 1) + [size_bytes - first_bytes * (count - 1)]
    for sizes in (told, decrypted, even):
        fit = len(sizes) == count and sum(sizes) == size_bytes
        if fit and sizes[-1] >= 0 and all(size >= _PART_BYTES_MIN for size in sizes[:-1]):
            return list(pairwise(accumulate(sizes, initial=0)))
    return []

"""Object tags: the header form, the XML form, and the rules for both.

Tags are pairs of text: up to ten of an object, up to 50 of a bucket. They travel as a query string (`x-amz-tagging:
a=b&c=d`) or as a document, and are kept in the metadata as `sys:tagging` in the query string's form, which Swift ignores.

Source: "Categorizing your storage using tags" and "Using cost allocation S3 bucket tags" of the S3 User Guide.

Invariant: what is stored has been checked, so it is written into answers without a second look.
"""

from __future__ import annotations

from itertools import islice
from urllib.parse import parse_qsl
from xml.etree.ElementTree import Element

from proxy.s3.errors import S3Error
from proxy.s3.settings import BUCKET_TAGS_BYTES_MAX, TAG_COUNT_MAX, TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX
from proxy.s3.xml import MalformedDocument, child_text, children, element, parse

Tags = tuple[tuple[str, str], ...]
_ESCAPES = {code: f"%{code:02X}" for code in (*range(33), 127, *map(ord, "%&=+;"))}


def parse_tag_header(value: str) -> Tags:
    """The tags in x-amz-tagging. Raises InvalidArgument or InvalidTag."""
    try:
        pairs = parse_qsl(value, keep_blank_values=True, errors="strict", max_num_fields=TAG_COUNT_MAX + 1)
    except ValueError as error:
        raise S3Error(
            "InvalidArgument",
            'The header "x-amz-tagging" shall be encoded as UTF-8 then URLEncoded URL query parameters without tag name '
            "duplicates.",
            (("ArgumentName", "x-amz-tagging"), ("ArgumentValue", value)),
        ) from error
    return check_tags(tuple(pairs))


def parse_tag_document(text: bytes, count_max: int = TAG_COUNT_MAX) -> Tags:
    """The tags in a Tagging document. Raises MalformedDocument, InvalidTag and its like."""
    root = parse(text, "Tagging")
    sets = list(children(root, "TagSet"))
    if len(sets) != 1:
        raise MalformedDocument("a Tagging document has one TagSet")
    return tags_in(sets[0], count_max)


def tags_in(parent: Element, count_max: int) -> Tags:
    """The Tag elements of one element. Raises MalformedDocument, InvalidTag and its like."""
    pairs: list[tuple[str, str]] = []
    for tag in islice(children(parent, "Tag"), count_max + 1):
        key, value = child_text(tag, "Key"), child_text(tag, "Value")
        if key is None or value is None:
            raise MalformedDocument("a Tag needs a Key and a Value")
        pairs.append((key, value))
    return check_tags(tuple(pairs), count_max)


def check_tags(tags: Tags, count_max: int = TAG_COUNT_MAX) -> Tags:
    """The tags in the order of their keys, if there may be so many. Raises InvalidTag."""
    if len(tags) > count_max:
        owner = "Object" if count_max == TAG_COUNT_MAX else "Bucket"
        raise S3Error("InvalidTag", f"{owner} tags cannot be greater than {count_max}")
    if len({key for key, _ in tags}) != len(tags):
        raise S3Error("InvalidTag", "Cannot provide multiple Tags with the same key")
    for key, value in tags:
        if not 1 <= len(key) <= TAG_KEY_CHARS_MAX:
            raise S3Error("InvalidTag", "The TagKey you have provided is invalid", (("TagKey", key),))
        if len(value) > TAG_VALUE_CHARS_MAX:
            raise S3Error("InvalidTag", "The TagValue you have provided is invalid", (("TagValue", value),))
    return tuple(sorted(tags))


def pack_tags(tags: Tags) -> str:
    """Tags as they are stored: a query string in which only what would change its meaning is escaped."""
    return "&".join([f"{key.translate(_ESCAPES)}={value.translate(_ESCAPES)}" for key, value in tags])


def pack_bucket_tags(tags: Tags) -> str:
    """Encode a bucket's tags like `pack_tags`. Raises BadRequest if they are so many that they do not fit."""
    packed = pack_tags(tags)
    if len(packed.encode()) > BUCKET_TAGS_BYTES_MAX:
        raise S3Error(
            "BadRequest", f"The tags of a bucket must not be longer than {BUCKET_TAGS_BYTES_MAX} bytes together"
        )
    return packed


def unpack_tags(stored: str) -> Tags:
    """Tags from what is stored."""
    return tuple(parse_qsl(stored, keep_blank_values=True))


def tag_set(tags: Tags) -> str:
    rows = "".join(f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags)
    return f"<TagSet>{rows}</TagSet>"

"""Small bucket configurations: public access block, ownership controls, acceleration and request payment.

The first two are stored in the bucket's metadata, where `proxy.store.bucket_settings.settings` reads them. The others can
only be set to what a bucket is already, because tools set them up before they use a bucket. Anything else is NotImplemented,
by the element's name.

Source: the requests named in `CONFIGURATIONS`, in the Amazon S3 API Reference.

Invariant: pure; a document is accepted only if all of it was understood.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final
from xml.etree.ElementTree import Element

from proxy.s3.errors import S3Error
from proxy.s3.xml import child_text, element, local_name
from proxy.store.bucket_settings.settings import (
    OBJECT_WRITER,
    OWNER_ENFORCED,
    OWNER_PREFERRED,
    OWNERSHIP,
    PUBLIC_ACCESS_BLOCK,
)

_FLAGS: Final = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
_TRUTHS: Final = {"true": "1", "1": "1", "false": "0", "0": "0"}


@dataclass(frozen=True, slots=True)
class Configuration:
    root: str
    """The document's root element, in requests and answers."""
    read: Callable[[Element], str]
    """What to remember of a request's document. Raises NotImplemented, MalformedXML."""
    render: Callable[[str], str]
    """The answer's content, from what is remembered ("" for nothing)."""
    item: str = ""
    """Where it is remembered in the bucket's metadata; "" where there is but one state."""
    absent: str = ""
    """The error that says that nobody has set it; "" where the empty document says so."""


def _only(node: Element, allowed: tuple[str, ...]) -> None:
    """Refuse a child that is not among the allowed. Raises NotImplemented."""
    for child in node:
        name = local_name(child)
        if name not in allowed:
            raise S3Error("NotImplemented", f"{name} in {local_name(node)} is not implemented.")


def _one_value(name: str, accepted: str) -> Callable[[Element], str]:
    """Reads a document with one element that may have one value."""

    def read(root: Element) -> str:
        _only(root, (name, "MfaDelete") if name == "Status" else (name,))
        value = child_text(root, name)
        if value is None:
            raise S3Error("MalformedXML")
        if value.strip() != accepted or (child_text(root, "MfaDelete") or "Disabled").strip() != "Disabled":
            raise S3Error("NotImplemented", f"{local_name(root)} with {name} {value[:64]} is not implemented.")
        return accepted

    return read


def _read_ownership(root: Element) -> str:
    _only(root, ("Rule",))
    rules = [(child_text(rule, "ObjectOwnership") or "").strip() for rule in root]
    if len(rules) != 1 or not rules[0]:
        raise S3Error("MalformedXML")
    if rules[0] not in (OWNER_ENFORCED, OWNER_PREFERRED, OBJECT_WRITER):
        raise S3Error("MalformedXML")
    return rules[0]


def _read_block(root: Element) -> str:
    _only(root, _FLAGS)
    try:
        return "".join(_TRUTHS[(child_text(root, name) or "false").strip().lower()] for name in _FLAGS)
    except KeyError:
        raise S3Error("MalformedXML") from None


def _render_block(stored: str) -> str:
    return "".join(
        element(name, "true" if flag == "1" else "false") for name, flag in zip(_FLAGS, stored, strict=False)
    )


def _render_status(stored: str) -> str:
    return element("Status", stored) if stored else ""


CONFIGURATIONS: Final[dict[str, Configuration]] = {
    "BucketAccelerateConfiguration": Configuration(
        "AccelerateConfiguration", _one_value("Status", "Suspended"), _render_status, "sys:accelerate"
    ),
    "BucketOwnershipControls": Configuration(
        "OwnershipControls",
        _read_ownership,
        lambda stored: f"<Rule>{element('ObjectOwnership', stored)}</Rule>",
        OWNERSHIP,
        "OwnershipControlsNotFoundError",
    ),
    "BucketRequestPayment": Configuration(
        "RequestPaymentConfiguration",
        _one_value("Payer", "BucketOwner"),
        lambda _: element("Payer", "BucketOwner"),
    ),
    "PublicAccessBlock": Configuration(
        "PublicAccessBlockConfiguration",
        _read_block,
        _render_block,
        PUBLIC_ACCESS_BLOCK,
        "NoSuchPublicAccessBlockConfiguration",
    ),
}
"""By the name that Get…, Put… and Delete… have in common."""

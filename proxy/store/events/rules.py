"""A bucket's notification rules: which events go to which target.

Source: NotificationConfiguration in botocore's model of S3. `ObjectAccessed` is MinIO's addition, which `mc event add` asks
for by default.

Invariant: pure.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

import orjson

EVENTS: Final = (
    "ObjectAccessed:Get", "ObjectAccessed:Head", "ObjectAcl:Put", "ObjectRetention:Put",
    "ObjectCreated:CompleteMultipartUpload", "ObjectCreated:Copy", "ObjectCreated:Post", "ObjectCreated:Put",
    "ObjectRemoved:Delete", "ObjectRemoved:DeleteMarkerCreated", "ObjectTagging:Delete", "ObjectTagging:Put",
    "LifecycleExpiration:Delete", "LifecycleExpiration:DeleteMarkerCreated", "LifecycleTransition",
)  # fmt: skip
KINDS: Final = ("Topic", "Queue")
"""AWS's two kinds of destination. Either can name any target here."""


class Rule(NamedTuple):
    id: str
    target: str
    events: frozenset[str]
    prefix: bytes
    suffix: bytes

    def matches(self, event: str, key: bytes) -> bool:
        """Whether this event of that object goes to the target."""
        return event in self.events and key.startswith(self.prefix) and key.endswith(self.suffix)


def events_of(pattern: str) -> frozenset[str]:
    """The events that `s3:ObjectCreated:Put` or `s3:ObjectCreated:*` stands for; none if it is unknown."""
    return frozenset(event for event in EVENTS if pattern in (f"s3:{event}", f"s3:{event.partition(':')[0]}:*"))


def target_of(arn: str) -> str:
    """The name in `arn:aws:sqs:REGION:ACCOUNT:NAME`, or in MinIO's `arn:minio:sqs:REGION:NAME:KIND`; empty if it is no
    ARN."""
    parts = arn.split(":")
    if len(parts) != 6 or parts[0] != "arn" or parts[2] not in ("sqs", "sns"):
        return ""
    return parts[4 if parts[1] == "minio" else 5]


@lru_cache(maxsize=1024)
def rules_of(stored: str) -> tuple[Rule, ...]:
    """The rules of a configuration that was validated and stored as JSON."""
    configuration = orjson.loads(stored or "{}")
    rules = []
    for kind in KINDS:
        for rule in configuration.get(f"{kind}Configuration", ()):
            filters = rule.get("Filter", {}).get("S3Key", {}).get("FilterRule", ())
            ends = {one["Name"].lower(): unquote_plus(one["Value"]).encode() for one in filters}
            events = frozenset(event for pattern in rule["Event"] for event in events_of(pattern))
            target = target_of(rule[kind])
            rules.append(Rule(rule["Id"], target, events, ends.get("prefix", b""), ends.get("suffix", b"")))
    return tuple(rules)

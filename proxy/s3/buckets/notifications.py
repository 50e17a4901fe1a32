"""Get- and PutBucketNotificationConfiguration. `proxy.store.events` acts on what is set here.

Source: NotificationConfiguration in botocore's model of S3.
"""

from __future__ import annotations

from typing import Final
from xml.etree.ElementTree import Element

from proxy.http.message import Response
from proxy.s3.buckets.shapes import Document, Shape, read
from proxy.s3.buckets.stored_documents import check_upgraded, load, save, shown
from proxy.s3.buckets.versioning import check_devices
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.store.bucket_settings.settings import NOTIFICATIONS
from proxy.store.events.rules import KINDS, events_of, target_of
from proxy.store.store import ObjectStore

RULES_MAX: Final = 100
ID_CHARS_MAX: Final = 255
_ROOT: Final = "NotificationConfiguration"
_NEVER_HAPPEN: Final = (
    "s3:IntelligentTiering", "s3:ReducedRedundancyLostObject",
    "s3:ObjectAnnotation:*", "s3:ObjectAnnotation:Delete", "s3:ObjectAnnotation:Put",
    "s3:ObjectRestore:*", "s3:ObjectRestore:Completed", "s3:ObjectRestore:Delete", "s3:ObjectRestore:Post",
)  # fmt: skip
"""AWS's events of features that this store lacks. A rule may name them, because it misses nothing."""
_FILTER: Final[Shape] = {"S3Key?": {"FilterRule*": {"Name": ("prefix", "suffix", "Prefix", "Suffix"), "Value": str}}}
_SHAPE: Final[Shape] = {
    f"{kind}Configuration*": {"Id?": str, kind: str, "Event*": str, "Filter?": _FILTER} for kind in KINDS
}


class Notifications:
    """The operations. `settle_s`: after so long every proxy knows new settings."""

    def __init__(self, store: ObjectStore, settle_s: float) -> None:
        self._store = store
        self._settle_s = settle_s

    def operations(self) -> dict[str, Operation]:
        return {"GetBucketNotificationConfiguration": self.get, "PutBucketNotificationConfiguration": self.put}

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketNotificationConfiguration."""
        return shown(_ROOT, await load(self._store, call, NOTIFICATIONS))

    async def put(self, call: Call) -> Response:
        """PutBucketNotificationConfiguration. It returns when no proxy can miss an event any more."""
        configuration = read_notifications(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        rules = [(rule[kind], rule) for kind in KINDS for rule in configuration.get(f"{kind}Configuration", ())]
        for arn, rule in rules:
            rule["Id"] = rule.get("Id") or f"{self._store.cluster.clock.stamp():x}"
            _check(rule)
            if any(event.startswith("s3:ObjectRetention:") for event in rule["Event"]):
                check_upgraded(self._store, "The event s3:ObjectRetention:Put")
            if not await self._store.events.may_use(call.account, target_of(arn)):
                message = (
                    f"{arn[:128]} is not a target of this project. The operator adds one with `ringstead notify add`."
                )
                raise invalid_argument("Destination", arn[:128], message)
        if len({rule["Id"] for _, rule in rules}) < len(rules):
            raise S3Error("InvalidArgument", "Two notification rules have the same Id.")
        if rules:
            check_devices(self._store, "Notifications can be sent")
        await save(self._store, call, NOTIFICATIONS, configuration)
        if rules:
            await self._store.catalogs.recall(call.account, call.bucket, self._settle_s)
        return Response(200)


def read_notifications(root: Element) -> Document:
    """A NotificationConfiguration. Raises S3Error."""
    if len(root) > RULES_MAX:
        raise S3Error("InvalidArgument", f"A bucket may have {RULES_MAX} notification rules at most.")
    return read(root, _SHAPE)


def _check(rule: Document) -> None:
    if len(rule["Id"]) > ID_CHARS_MAX:
        raise S3Error("InvalidArgument", f"The Id of a rule may have {ID_CHARS_MAX} characters at most.")
    if "Event" not in rule:
        raise S3Error("MalformedXML", "A notification rule needs an Event.")
    for event in rule["Event"]:
        if not events_of(event) and event not in _NEVER_HAPPEN:
            raise invalid_argument("Event", event[:64], f"The event {event[:64]} is not supported.")
    names = [one["Name"].lower() for one in rule.get("Filter", {}).get("S3Key", {}).get("FilterRule", ())]
    if len(set(names)) < len(names):
        raise S3Error("InvalidArgument", "A filter may have one prefix and one suffix.")

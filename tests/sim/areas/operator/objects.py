"""The clients of the area `operator`: they store every kind of object, read it, and delete it in every way.

Races are the subject of other areas. Here each object is written once, and only one client at a time deletes it. So the
model is small: an object that was acknowledged, and that nobody has tried to delete, must be there.
"""

from __future__ import annotations

import json
from base64 import b64encode
from dataclasses import dataclass, field
from hashlib import md5
from math import inf
from random import Random

import trio

from proxy.store.events.targets import Target
from proxy.store.names import ObjectName
from proxy.store.version_names import NULL, stored_name
from tests.proxy.s3.client import Answer
from tests.sim.bodies import content
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import SMALL_BYTES_MAX, Unsettled, Violation

PLAIN, VAULT, AGING, REPLICATED = "plain", "vault", "aging", "here"
KINDS = {
    "small": PLAIN,
    "large": PLAIN,
    "encrypted": PLAIN,
    "multipart": PLAIN,
    "unfinished": PLAIN,
    "expiring": PLAIN,
    "manifest": PLAIN,
    "version": VAULT,
    "multipart version": VAULT,
    "locked": VAULT,
    "aging": AGING,
    "aging multipart": AGING,
    "replicated": REPLICATED,
    "replicated multipart": REPLICATED,
}
"""The kinds of objects, and their buckets. The bucket's policy decides whether a large one is coded."""
DAY_S = 8.0
LIFE_S = 2 * DAY_S
"""Of objects that expire, or that a lifecycle rule deletes."""
_RULE = b"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>2</Days></Expiration></Rule>
</LifecycleConfiguration>"""
_EVENTS = b"""<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::hook</Queue>
<Event>s3:ObjectRemoved:*</Event><Event>s3:LifecycleExpiration:*</Event></QueueConfiguration></NotificationConfiguration>"""
"""Deletions queue events. No daemon delivers them here."""
_UNTESTED = {"x-amz-skip-destination-validation": "true"}
_LOCKS = (
    {"x-amz-object-lock-legal-hold": "ON"},
    {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2030-01-01T00:00:00Z"},
)
_JSON = {"accept": "application/json"}
Outcome = Answer | Exception


@dataclass(eq=False)
class Item:
    """An object, a version or an unfinished upload that was acknowledged."""

    kind: str
    key: str
    parts: list[bytes]
    version: str = ""
    upload_id: str = ""
    """Until the upload is completed."""
    segments: list[str] = field(default_factory=list)
    due_s: float = inf
    """From now on its expiry or a rule may delete it."""
    degraded: bool = False
    """It may be on handoffs only."""
    doomed: bool = False
    """A deletion was sent, and may take effect at any time."""
    deleted: bool = False

    def __str__(self) -> str:
        return f"{self.path} {self.version}".rstrip()

    @property
    def bucket(self) -> str:
        """Where it is."""
        return KINDS[self.kind]

    @property
    def path(self) -> str:
        """For both APIs."""
        return f"/{self.bucket}/{self.key}"

    @property
    def query(self) -> str:
        """What names it in S3, beside its path."""
        return f"uploadId={self.upload_id}" if self.upload_id else self.version and f"versionId={self.version}"

    @property
    def value(self) -> bytes:
        """Its bytes."""
        return b"".join(self.parts)

    @property
    def record_key(self) -> bytes:
        """What the devices keep it under."""
        stored = stored_name(ObjectName(ACCOUNT, self.bucket.encode(), self.key.encode()), self.version or NULL)
        assert stored is not None
        return stored.key


class ObjectClients(WebClients):
    """Two slow clients. The operator also stores and deletes through them."""

    def __init__(self, cluster: SimCluster) -> None:
        super().__init__(cluster, clients=2, pause_s=6.0)
        self.items: list[Item] = []
        self.reserved: set[str] = set()
        """Buckets that clients only read, because the operator works on them."""
        self.writing = 0
        """How many writes and deletions of clients are under way."""
        self._names = 0

    async def make_buckets(self) -> None:
        """They get the default policy."""
        proxy, locks = self.first_proxy, {"x-amz-bucket-object-lock-enabled": "true"}
        for bucket in (PLAIN, AGING, VAULT, REPLICATED):
            must(await self.s3(proxy, "PUT", f"/{bucket}", headers=locks if bucket == VAULT else {}))
        must(await self.s3(proxy, "PUT", f"/{AGING}", _RULE, query="lifecycle"))
        await proxy.call(lambda store: store.events.targets.put(Target("hook", "http://example", (), b"")))
        for bucket in (PLAIN, AGING):
            must(await self.s3(proxy, "PUT", f"/{bucket}", _EVENTS, _UNTESTED, query="notification"))

    def kept(self) -> list[Item]:
        """The items that must be there now."""
        return [item for item in self.items if not item.doomed and self._world.now_s < item.due_s]

    def _actions(self) -> list[tuple[int, Action]]:
        return [(5, self._change), (3, self._read)]

    async def _change(self, random: Random, proxy: Proxy) -> None:
        kinds = [kind for kind, bucket in KINDS.items() if bucket not in self.reserved]
        items = [item for item in self.kept() if item.kind in kinds]
        self.writing += 1
        if items and random.random() < 0.3:
            await self.delete(random, proxy, random.choice(items))
        elif kinds:
            await self.store(random, proxy, random.choice(kinds))
        self.writing -= 1

    # ----------------------------------------------------------------------------------------------------------- storing

    async def store(self, random: Random, proxy: Proxy, kind: str, key: str = "") -> Item | None:
        """One more item; None unless it was acknowledged. No two have the same size."""
        self._names += 1
        key = key or (f"key{self._names % 2}" if KINDS[kind] == VAULT else f"{kind.replace(' ', '-')}{self._names}")
        small = kind == "small" or (kind != "large" and random.random() < 0.25)
        parts = [content(key, self._names, 100 + self._names + (0 if small else SMALL_BYTES_MAX))]
        in_parts = "multipart" in kind or kind in ("unfinished", "manifest")
        item = Item(kind, key, [*parts, content(key, 0, 1000)] if in_parts else parts)
        if kind == "expiring" or item.bucket == AGING:
            item.due_s = self._world.now_s + LIFE_S - 1.0
        if kind == "manifest":
            outcome = await self._put_manifest(proxy, item)
        elif kind == "expiring":
            outcome = await self.swift(proxy, "PUT", item.path, item.value, {"x-delete-after": f"{LIFE_S:.0f}"})
        elif in_parts:
            outcome = await self._upload(proxy, item)
        else:
            headers = {"encrypted": {"x-amz-server-side-encryption": "AES256"}, "locked": random.choice(_LOCKS)}
            outcome = await self.s3(proxy, "PUT", item.path, item.value, headers.get(kind, {}))
        if not _acknowledges(outcome, item):
            return None
        self.items.append(item)
        return item

    async def _put_manifest(self, proxy: Proxy, item: Item) -> Outcome:
        for number, part in enumerate(item.parts):
            item.segments.append(f"{item.path}/{number}")
            if not _acknowledges(outcome := await self.swift(proxy, "PUT", item.segments[-1], part), item):
                return outcome
        document = json.dumps([{"path": path} for path in item.segments]).encode()
        return await self.swift(proxy, "PUT", item.path, document, query="multipart-manifest=put")

    async def _upload(self, proxy: Proxy, item: Item) -> Outcome:
        outcome = await self.s3(proxy, "POST", item.path, query="uploads")
        if not _acknowledges(outcome, item):
            return outcome
        item.upload_id = outcome.text("UploadId")
        for number, part in enumerate(item.parts, 1):
            outcome = await self.s3(proxy, "PUT", item.path, part, query=f"partNumber={number}&{item.query}")
            if not _acknowledges(outcome, item):
                return outcome
        return outcome if item.kind == "unfinished" else await self._complete(proxy, item)

    async def _complete(self, proxy: Proxy, item: Item) -> Outcome:
        rows = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{md5(part).hexdigest()}</ETag></Part>"
            for number, part in enumerate(item.parts, 1)
        )
        document = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
        outcome = await self.s3(proxy, "POST", item.path, document, query=item.query)
        if succeeded(outcome):
            item.upload_id = ""
        return outcome

    # ---------------------------------------------------------------------------------------------------------- deleting

    async def delete(self, random: Random, proxy: Proxy, item: Item) -> Outcome:
        """Delete an item in one of the ways that suit it. A locked one must stay."""
        if item.kind == "locked":
            if succeeded(outcome := await self.s3(proxy, "DELETE", item.path, query=item.query)):
                self._check_present(item, outcome, "was deleted in spite of its lock")
            return outcome
        item.doomed = True
        ways = [self._delete_by_s3]
        if not item.upload_id:
            ways += [self._delete_in_batch, *([self._delete_by_swift, self._delete_in_bulk] * (not item.version))]
        outcome = await random.choice(ways)(random, proxy, item)
        item.deleted |= _reports_deletion(outcome)
        return outcome

    async def _delete_by_s3(self, _: Random, proxy: Proxy, item: Item) -> Outcome:
        return await self.s3(proxy, "DELETE", item.path, query=item.query)

    async def _delete_in_batch(self, _: Random, proxy: Proxy, item: Item) -> Outcome:
        version = item.version and f"<VersionId>{item.version}</VersionId>"
        document = f"<Delete><Object><Key>{item.key}</Key>{version}</Object></Delete>".encode()
        digest = {"content-md5": b64encode(md5(document).digest()).decode()}
        return await self.s3(proxy, "POST", f"/{item.bucket}", document, digest, query="delete", what=f"batch {item}")

    async def _delete_by_swift(self, random: Random, proxy: Proxy, item: Item) -> Outcome:
        query = "multipart-manifest=delete" + random.choice(("", "&async=true")) if item.segments else ""
        return await self.swift(proxy, "DELETE", item.path, b"", _JSON, query=query)

    async def _delete_in_bulk(self, _: Random, proxy: Proxy, item: Item) -> Outcome:
        names = "\n".join((item.path, *item.segments)).encode()
        return await self.swift(proxy, "POST", "", names, _JSON, query="bulk-delete", what=f"bulk {item}")

    # ----------------------------------------------------------------------------------------------------------- reading

    async def _read(self, random: Random, proxy: Proxy) -> None:
        if items := [item for item in self.kept() if not item.upload_id]:
            item = random.choice(items)
            if _status(outcome := await self.get(proxy, item)) == 404:
                self._check_present(item, outcome, "is not found")

    async def get(self, proxy: Proxy, item: Item) -> Outcome:
        """Read an item. Raises Violation for wrong bytes."""
        outcome = await self.s3(proxy, "GET", item.path, query=item.query)
        if isinstance(outcome, Answer) and outcome.status == 200 and outcome.body != item.value:
            raise Violation(f"{item} reads as {outcome.body[:40]!r}")
        return outcome

    def _check_present(self, item: Item, outcome: Outcome, trouble: str) -> None:
        if item in self.kept() and not item.degraded and not _is_degraded(outcome):
            raise Violation(f"{item} was acknowledged, and {trouble}")

    async def check_healed(self) -> None:
        """Every item that was kept is read whole, and those that were deleted or are due are gone."""
        async with trio.open_nursery() as nursery:
            problems: list[str] = []
            for item in self.items:
                nursery.start_soon(self._check_item, item, problems)
        if problems:
            raise Unsettled(min(problems))

    async def _check_item(self, item: Item, problems: list[str]) -> None:
        proxy = self.first_proxy
        if item.upload_id and not item.doomed and not succeeded(outcome := await self._complete(proxy, item)):
            problems.append(f"the upload of {item} can't be completed: {outcome!r}")
        elif item.deleted or item.due_s < inf:
            if _status(outcome := await self.s3(proxy, "GET", item.path, query=item.query)) != 404:
                problems.append(f"{item} should be gone, and gives {outcome!r}")
        elif not item.doomed and _status(outcome := await self.get(proxy, item)) != 200:
            problems.append(f"{item} was acknowledged, and gives {outcome!r}")


def _status(outcome: Outcome) -> int:
    return outcome.status if isinstance(outcome, Answer) else 0


def _is_degraded(outcome: Outcome) -> bool:
    return isinstance(outcome, Answer) and "x-ringstead-consistency" in outcome.headers


def _acknowledges(outcome: Outcome, item: Item) -> bool:
    """Whether a write succeeded. The item takes what the answer says of it."""
    if not isinstance(outcome, Answer) or not succeeded(outcome):
        return False
    item.degraded |= _is_degraded(outcome)
    item.version = outcome.headers.get("x-amz-version-id", "")
    return True


def _reports_deletion(outcome: Outcome) -> bool:
    """Batches answer 200, and list their errors. What a certain 404 does not find is gone too."""
    if not isinstance(outcome, Answer) or outcome.status != 200:
        return _status(outcome) in (204, 404) and not _is_degraded(outcome)
    if outcome.body.lstrip().startswith(b"{"):
        summary = json.loads(outcome.body)
        return summary["Response Status"] == "200 OK" and not summary["Errors"]
    return b"<Deleted>" in outcome.body

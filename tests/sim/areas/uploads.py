"""Multipart uploads with retries, duplicates, aborts and overwrites, beside the creation and deletion of buckets.

Clients do not wait for a request that is interrupted: they give up on it and go on through another proxy. So the retry or
the abort arrives while the first request still stalls. Each seed interrupts mostly one kind of request, its focus. A run has
a bucket that stays, with or without versions and object lock, and may have one that comes and goes. In some runs the
replicas of the objects, or of the listing of versions, are split (splits.py). The invariants are in uploads_model.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import Any

import trio

from proxy.store.names import container_key
from proxy.store.version_names import versions_container
from storage_node.wire.operations import PutObject, Space
from tests.proxy.s3.client import Answer
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas import uploads_canaries as canaries
from tests.sim.areas.uploads_model import Devices, History, Write
from tests.sim.areas.uploads_strikes import Strike, planned, strikes
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.interruptions import Interruption
from tests.sim.shape import Shape
from tests.sim.splits import Side, Split
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import Killed, Violation

STAYING, PASSING = "/staying", "/passing"
WITH_LOCK = {"x-amz-bucket-object-lock-enabled": "true"}
RETAINED = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z"}
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
WRITES = {"complete": 3, "part": 1, "create bucket": 2, "delete bucket": 1, "overwrite": 2, "abort": 4}
"""About how many objects each kind of request writes until it has taken effect."""
TROUBLES = {
    "complete": ("stalls", "stalls", "cuts", "cuts", "split objects", "split listing"),
    "overwrite": ("cuts", "split objects"),
}
"""What a seed may do to the requests of its focus. The other kinds stall."""
WAITS_PER_WRITE = 6
PATIENCE_S = 1.2
"""How long a client waits for an interrupted request: a little longer than a claim lasts."""
INSPECT_S = 1.0
Request = Callable[[Interruption | None], Awaitable[None]]


@dataclass
class Upload:
    """An upload as its clients know it."""

    path: str
    query: str
    bodies: list[bytes]
    retained: bool
    etags: dict[int, str] = field(default_factory=dict)


class Uploads(WebClients):
    """The clients of this area."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=2, pause_s=0.6)
        choice = self._world.choice
        self._focus = choice(
            "request", random.choice(("complete", "complete", "complete", "part", "bucket", "overwrite"))
        )
        self._trouble = choice("trouble", random.choice(TROUBLES.get(self._focus, ("stalls",))))
        needs_versions = self._focus == "part" or self._trouble == "split listing"
        self._mode = choice(
            "mode", random.choice(("versions", "lock", *(() if needs_versions else ("plain", "plain"))))
        )
        self._cycles = self._focus == "bucket" or choice("cycles", self._focus == "complete" and random.random() < 0.2)
        self._deletions = choice("share of deletions", random.choice((0.1, 0.4, 0.9)))
        """Of the requests for the passing bucket that may be interrupted."""
        self._cuts = self._trouble == "cuts"
        self._split = Split(cluster, random, self._is_split) if self._trouble.startswith("split") else None
        self._listing = cluster.ring.hash_key(container_key(ACCOUNT, versions_container(STAYING[1:].encode())))
        self._cycling = False
        self._paths = [f"{STAYING}/a", f"{PASSING if self._cycles else STAYING}/b"]
        if self._split:  # so that a key is often left alone until its parts are looked at
            self._paths += [f"{STAYING}/{name}" for name in "cdef"]
        self._histories: dict[str, History] = defaultdict(History)
        self._retained: set[str] = set()
        self._uploads: list[Upload] = []
        self._devices = Devices(cluster)
        self._values = 0
        self._behind: trio.Nursery

    async def prepare(self) -> None:
        """Make the bucket that stays."""
        await super().prepare()
        must(await self.s3(self.first_proxy, "PUT", STAYING, headers=WITH_LOCK if self._mode == "lock" else {}))
        if self._mode == "versions":
            must(await self.s3(self.first_proxy, "PUT", STAYING, VERSIONING, query="versioning"))
        if self._trouble == "split listing":  # all its replicas exist before the split
            must(await self.s3(self.first_proxy, "PUT", f"{STAYING}/first"))

    async def run(self) -> None:
        """Run the clients, and inspect the devices meanwhile."""
        self._world.nursery.start_soon(self._inspect)
        with strikes(), self._split.lasting() if self._split else nullcontext():
            async with trio.open_nursery() as self._behind:
                await super().run()

    async def _inspect(self) -> None:
        while True:
            await trio.sleep(INSPECT_S * (4 if self.stopping else 1))
            try:
                self._devices.check_no_part_is_lost()
            except Killed:  # this read was the disk call at which the device's process was set to die
                continue
            except Violation as error:
                self._world.fail(error)
                return

    def _actions(self) -> list[tuple[int, Action]]:
        buckets = self._focus == "bucket"
        return [
            (1 if buckets else 10, self._upload),
            (1, self._complete),
            (1, self._abort),
            (1, self._overwrite),
            (1, self._delete),
            (2, self._read),
            (20 if buckets else 4 * self._cycles, self._cycle),
        ]

    async def _send(self, random: Random, proxy: Proxy, kind: str, request: Request) -> Proxy:
        """Send a request, perhaps interrupted. Returns the proxy to go on with: another one if the client gave up."""
        chance = 0.8 if kind.endswith(self._focus) and self._trouble != "split objects" else 0.05
        if not self._cluster.faulty or (self._cuts and self._cluster.net.cut) or random.random() >= chance:
            await request(None)
            return proxy
        (how,) = random.choices(("stall", "cut", "die"), (2, 10, 1) if self._cuts else (12, 0, 1))
        seconds = 7.0 if how == "cut" else random.choice((3.0, 3.0, 3.0, 18.0))  # 18 s outlast an object's lock
        interruption = Interruption(how, random.randint(1, WAITS_PER_WRITE * WRITES[kind]), seconds)
        strike = partial(self._cluster.interrupt, proxy.process, interruption)
        after_row = how != "cut" and random.random() < 0.75
        count = random.randint(1, WRITES[kind]) + (kind == "complete" and not after_row)
        if after_row and kind == "create bucket":
            at_write = Strike(after_row, 1, strike, lambda row: row.space == Space.ACCOUNT)
        elif after_row and kind == "complete" and self._trouble == "split listing":
            at_write = Strike(after_row, 1, strike, lambda row: row.hash == self._listing)
        else:
            at_write = Strike(after_row, count, strike)

        async def struck() -> None:
            planned.set(at_write)
            await request(None)

        self._behind.start_soon(struck if random.random() < 0.85 else partial(request, interruption))
        await trio.sleep(PATIENCE_S)
        others = [other for _, other in sorted(self._cluster.proxies.items()) if other is not proxy]
        return random.choice(others or [proxy])

    def _is_split(self, side: Side, operation: Any) -> bool:
        """The minority's side of an object is lost only at the write: most requests end early if they can't read."""
        if self._trouble == "split listing":
            return getattr(operation, "hash", b"") == self._listing
        is_object = getattr(operation, "key", b"").startswith(f"/{ACCOUNT}{STAYING}/".encode())
        return is_object and (side == "majority" or isinstance(operation, PutObject))

    def _on(self, side: Side, proxy: Proxy) -> Proxy:
        return self._split.on(side, proxy) if self._split else proxy

    def _value(self) -> bytes:
        self._values += 1
        return b"<value %011d>" % self._values

    # -------------------------------------------------------------------------------------------------------- uploads

    async def _upload(self, random: Random, proxy: Proxy, path: str = "") -> None:
        """Begin an upload, send its parts, perhaps one twice, and mostly complete it. Then perhaps write over it."""
        path = path or random.choice(self._paths)
        retained = self._mode == "lock" and path.startswith(STAYING) and random.random() < 0.5
        begun = await self.s3(proxy, "POST", path, b"", RETAINED if retained else {}, query="uploads", what="begin")
        if not succeeded(begun):
            return
        bodies = [self._value() for _ in range(random.choice((1, 1, 2)))]
        upload = Upload(path, f"uploadId={begun.text('UploadId')}", bodies, retained)
        self._uploads = [*self._uploads[-2:], upload]
        for index in range(len(bodies)):
            await self._send_part(proxy, upload, index, None)
        if self._focus == "part" or random.random() < 0.2:
            again = partial(self._send_part, proxy, upload, random.randrange(len(bodies)))
            proxy = await self._send(random, proxy, "part", again)
        if random.random() < 0.9:
            await self._complete(random, proxy, upload)
        if random.random() < (0.7 if self._focus in ("part", "overwrite") else 0.1):
            await self._overwrite(random, proxy, path)

    async def _send_part(self, proxy: Proxy, upload: Upload, index: int, interruption: Interruption | None) -> None:
        query, body = f"partNumber={index + 1}&{upload.query}", upload.bodies[index]
        sent = await self.s3(proxy, "PUT", upload.path, body, query=query, interruption=interruption, what="part")
        if succeeded(sent):
            upload.etags[index + 1] = sent.headers["etag"]

    async def _complete(self, random: Random, proxy: Proxy, upload: Upload | None = None) -> None:
        upload = upload or (random.choice(self._uploads) if self._uploads else None)
        if upload is None or not upload.etags:
            return
        named = sorted(upload.etags.items())
        rows = "".join(f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>" for number, etag in named)
        document = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
        value = b"".join(upload.bodies[number - 1] for number, _ in named)
        headers = {"if-none-match": "*"} if random.random() < 0.1 else {}
        at_minority = random.random() < (0.7 if (self._focus, self._trouble) == ("complete", "split objects") else 0.1)
        side: Side = "minority" if at_minority else "majority" if self._trouble == "split listing" else "both"

        async def request(interruption: Interruption | None) -> None:
            write = self._begin_write(upload.path, value)
            answer = await self.s3(
                self._on(side, proxy),
                "POST",
                upload.path,
                document,
                headers,
                query=upload.query,
                interruption=interruption,
                what="complete",
            )
            self._end_write(upload.path, write, answer, retained=upload.retained)
            if succeeded(answer) and upload in self._uploads[:-1]:
                self._uploads.remove(upload)

        other = await self._send(random, proxy, "complete", request)
        if other is not proxy or (at_minority and self._split):
            if random.random() < (0.8 if self._trouble == "split listing" else 0.1):
                await self._overwrite(random, other, upload.path)
            retries = random.random() < (0.15 if self._split else 0.33)
            await (self._complete if retries else self._abort)(random, other, upload)

    async def _abort(self, random: Random, proxy: Proxy, upload: Upload | None = None) -> None:
        upload = upload or (self._uploads[0] if self._uploads else None)
        if upload is None:
            return
        side: Side = "minority" if random.random() < (0.8 if self._trouble == "split listing" else 0.2) else "majority"

        async def request(interruption: Interruption | None) -> None:
            ended = await self.s3(
                self._on(side, proxy),
                "DELETE",
                upload.path,
                query=upload.query,
                interruption=interruption,
                what="abort",
            )
            if isinstance(ended, Answer) and ended.status < 500 and upload in self._uploads:
                self._uploads.remove(upload)

        await self._send(random, proxy, "abort", request)

    # -------------------------------------------------------------------------------------------------------- objects

    def _begin_write(self, path: str, value: bytes | None) -> Write:
        write = Write(value, self._world.now_s)
        self._histories[path].writes.append(write)
        return write

    def _end_write(self, path: str, write: Write, answer: Answer | Exception, *, retained: bool = False) -> None:
        if not succeeded(answer) or "x-ringstead-consistency" in answer.headers:
            return
        write.acknowledged_s = self._world.now_s
        version = answer.headers.get("x-amz-version-id", "null")
        if version != "null" and write.value is not None and version not in self._histories[path].deleted:
            self._histories[path].versions[version] = write.value
            if retained:
                self._retained.add(version)

    async def _overwrite(self, random: Random, proxy: Proxy, path: str = "") -> None:
        path, value, send = path or random.choice(self._paths), self._value(), random.choice((self.s3, self.swift))
        side: Side = "minority" if self._focus == "overwrite" and random.random() < 0.7 else "both"

        async def request(interruption: Interruption | None) -> None:
            write = self._begin_write(path, value)
            self._end_write(
                path, write, await send(self._on(side, proxy), "PUT", path, value, interruption=interruption)
            )

        await self._send(random, proxy, "overwrite", request)

    async def _delete(self, random: Random, proxy: Proxy, path: str = "") -> None:
        """Delete an object or one of its versions. A deletion may hide what is there, but the model never requires it to."""
        path = path or random.choice(self._paths)
        versions, send = self._histories[path].versions, random.choice((self.s3, self.swift))
        if versions:
            version = random.choice(sorted(versions))
            if version not in self._retained:
                del versions[version]
                self._histories[path].deleted.add(version)
            send = partial(self.s3, query=f"versionId={version}")
        write = self._begin_write(path, None)
        answer = await send(proxy, "DELETE", path)
        if isinstance(answer, Answer) and answer.status == 204:
            self._end_write(path, write, answer)

    async def _cycle(self, random: Random, proxy: Proxy) -> None:
        """Empty the passing bucket, delete it, create it, and upload to it. Creating is repeated if unanswered."""
        send = random.choice((self.s3, self.s3, self.s3, self.swift))

        async def request(method: str, proxy: Proxy, interruption: Interruption | None) -> None:
            await send(proxy, method, PASSING, interruption=interruption, what=f"bucket-{method}")

        if self._cycling and random.random() < 0.9:  # mostly one client at a time, or no object would last
            return
        self._cycling = True
        await self._delete(random, proxy, self._paths[1])
        if random.random() < self._deletions:
            proxy = await self._send(random, proxy, "delete bucket", partial(request, "DELETE", proxy))
        else:
            await request("DELETE", proxy, None)
            proxy = await self._send(random, proxy, "create bucket", partial(request, "PUT", proxy))
        await request("PUT", proxy, None)
        await self._upload(random, proxy, self._paths[1])
        await trio.sleep(random.choice((0.0, 2.0, 2.0)))
        self._cycling = False

    async def _read(self, random: Random, proxy: Proxy) -> None:
        path, began_s = random.choice(self._paths), self._world.now_s
        answer = await random.choice((self.s3, self.swift))(proxy, "GET", path)
        if succeeded(answer) and "x-ringstead-consistency" not in answer.headers:
            self._check_value(path, answer.body, began_s)

    def _check_value(self, path: str, value: bytes | None, began_s: float) -> None:
        """With versions any value that was written may be current, since newer ones get deleted."""
        versioned = self._mode != "plain" and path.startswith(STAYING)
        if not self._histories[path].may_show(value, 0.0 if versioned else began_s):
            raise Violation(f"{path} reads as {value!r}, which was never written or is replaced")

    async def check_healed(self) -> None:
        """Every object and acknowledged version is whole, and no other part takes space."""
        for bucket in (STAYING, PASSING):  # the aborter would wait a minute for uploads that the dead have claimed
            left = await self.s3(self.first_proxy, "GET", bucket, query="uploads", what="final")
            for key, upload_id in zip(left.texts("Upload/Key"), left.texts("Upload/UploadId"), strict=True):
                await self.s3(
                    self.first_proxy, "DELETE", f"{bucket}/{key}", query=f"uploadId={upload_id}", what="final"
                )
        self._devices.check_no_part_is_lost()
        self._devices.check_no_part_is_left()
        for path in self._paths:
            answer = await self.s3(self.first_proxy, "GET", path, what="final")
            missing = isinstance(answer, Answer) and answer.status == 404
            self._check_value(path, None if missing else must(answer).body, self._world.now_s)
            for version, value in self._histories[path].versions.items():
                answer = await self.s3(self.first_proxy, "GET", path, query=f"versionId={version}", what="final")
                if must(answer).body != value:
                    raise Violation(f"version {version} of {path} reads as {answer!r}, not as {value!r}")


def _shape(shape: Shape, random: Random) -> Shape:
    daemons = ("auditor", "expirer", "aborter")
    return replace(
        small(shape, random),
        daemons=daemons,
        expirer_s=random.choice((2.0, 10.0, 30.0)),
        upload_age_s=20.0,
        claim_s=1.0,
        skew_max_s=random.choice((0.5, 20.0)),
    )


_COMPLETIONS = {"request": "complete", "cycles": False}

AREA = Area(
    Uploads,
    busy_s=12.0,
    fault_intervals_s=(8.0, 30.0),
    shape=_shape,
    canaries=(
        Canary(
            "CreateBucket deletes parts",
            (2,),
            replaced=canaries.creation_drops_parts,
            kinds=MILD,
            focus={"request": "bucket", "share of deletions": 0.1},
        ),
        Canary(
            "DeleteBucket deletes parts",
            (2,),
            replaced=canaries.deletion_drops_parts,
            kinds=MILD,
            focus={"request": "bucket", "share of deletions": 0.9},
        ),
        Canary(
            "an abort asks a majority",
            (1,),
            replaced=canaries.abort_asks_a_majority,
            kinds=MILD,
            focus=_COMPLETIONS | {"trouble": "split objects", "mode": "plain"},
        ),
        Canary(
            "a completion is not fenced",
            (2,),
            replaced=canaries.completion_is_not_fenced,
            kinds=MILD,
            focus=_COMPLETIONS | {"trouble": "stalls"},
        ),
        Canary(
            "a late part asks the newest version",
            (1,),
            replaced=canaries.late_part_asks_the_newest_version,
            kinds=MILD,
            focus={"request": "part"},
        ),
        Canary(
            "a failed overwrite frees the parts",
            (1,),
            replaced=canaries.one_replica_replaces_an_object,
            kinds=MILD,
            focus={"request": "overwrite", "trouble": "split objects", "mode": "plain", "expirer_s": 2.0},
        ),
        Canary(
            "a degraded listing of versions is trusted",
            (2,),
            replaced=canaries.degraded_listing_is_trusted,
            kinds=MILD,
            focus=_COMPLETIONS | {"trouble": "split listing"},
        ),
    ),
)

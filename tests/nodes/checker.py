"""A load from boto3 that checks every acknowledged write. It knows nothing of Ringstead but its S3 endpoints.

Each worker owns its keys and sends one request at a time, to any endpoint, so it knows what each key may read as: what was
acknowledged last, or a write whose answer was lost. Only an answer that is marked as degraded may be older.
"""

from __future__ import annotations

import hashlib
import random
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.nodes.site import until
from tests.support.namespaces import Machine

BUCKET = "checked"
_SIZES = (1, 100, 4096, 4096, 4096, 30_000, 200_000, 600_000)
_WORKERS = 3
_PAUSE_S = 0.8
_ABSENT = b""


class Checker:
    """`endpoints` may be changed while the load runs, as in a load balancer."""

    def __init__(self, machine: Machine | None, credentials: Mapping[str, str], endpoints: Sequence[str]) -> None:
        self._machine = machine
        self._credentials = credentials
        self._session = boto3.Session(credentials["AWS_ACCESS_KEY_ID"], credentials["AWS_SECRET_ACCESS_KEY"])
        self._clients: dict[tuple[str, int], Any] = {}
        self._lock = threading.Lock()
        self.acknowledged: dict[str, bytes] = {}
        self._unanswered: dict[str, set[bytes]] = defaultdict(set)
        self._workers: list[Future[None]] = []
        self.endpoints = list(endpoints)
        self.seen: Counter[str] = Counter()

    def before_each_request(self, work: Callable[[], object]) -> None:
        """Call it before the first request."""

        def before_send(**_: object) -> None:
            work()

        self._session.events.register("before-send.s3", before_send)

    def call(self, endpoint: str, work: Callable[[Any], Any]) -> Any:
        """Do something with an S3 client, from the clients' machine."""
        return self._inside(lambda: work(self._client(endpoint)))

    def store_first(self) -> None:
        """Make the bucket, and store a small and a large object."""
        self.call(self.endpoints[0], lambda s3: s3.create_bucket(Bucket=BUCKET))
        assert self._inside(lambda: self._write(self.endpoints[0], "small", b"hello"))
        assert self._inside(lambda: self._write(self.endpoints[-1], "large", random.Random(0).randbytes(1 << 20)))

    @contextmanager
    def load(self) -> Iterator[None]:
        """Write, overwrite, delete and read until the block ends."""
        stop = threading.Event()
        with ThreadPoolExecutor(_WORKERS) as pool:
            self._workers = [pool.submit(self._inside, lambda n=n: self._work(n, stop)) for n in range(_WORKERS)]
            try:
                yield
            finally:
                stop.set()
        for worker in self._workers:
            worker.result()

    def until_written(self, count: int = 20) -> None:
        """Until so many more writes are acknowledged."""
        enough = self.seen["acknowledged"] + count
        until(lambda: [w.result() for w in self._workers if w.done()] or self.seen["acknowledged"] >= enough, 0.2)
        print(dict(self.seen))

    def verify(self, endpoint: str) -> None:
        """Read every key, and compare the listing. No error and no old answer is allowed."""

        def check(s3: Any) -> None:
            keys = sorted(self.acknowledged.keys() | self._unanswered.keys())
            with ThreadPoolExecutor(8) as pool:
                assert all(pool.map(lambda key: self._read(endpoint, key, strict=True), keys)), self.seen
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
            listed = {item["Key"] for page in pages for item in page.get("Contents", ())}
            stored = {key for key, digest in self.acknowledged.items() if digest != _ABSENT}
            assert listed ^ stored <= self._unanswered.keys()
            print(f"verified {len(keys)} keys at {endpoint}: {dict(self.seen)}")

        self.call(endpoint, check)

    def delete_all(self) -> None:
        """Every key and the bucket, so that another checker can begin."""
        for key in self.acknowledged.keys() | self._unanswered.keys():
            self.call(self.endpoints[0], lambda s3, key=key: s3.delete_object(Bucket=BUCKET, Key=key))
        self.call(self.endpoints[0], lambda s3: s3.delete_bucket(Bucket=BUCKET))

    def _inside(self, work: Callable[[], Any]) -> Any:
        async def run() -> Any:
            return work()

        return self._machine.run(run) if self._machine else work()

    def _client(self, endpoint: str) -> Any:
        """The thread's own: urllib3 changes a client's TLS context for each connection, which can crash another thread.

        See https://github.com/python/cpython/issues/141012 and https://github.com/boto/botocore/issues/3164.
        """
        key = endpoint, threading.get_ident()
        with self._lock:
            if key not in self._clients:
                config = Config(region_name="us-east-1", retries={"total_max_attempts": 1}, proxies={})
                verify = self._credentials.get("AWS_CA_BUNDLE")
                self._clients[key] = self._session.client("s3", endpoint_url=endpoint, verify=verify, config=config)
            return self._clients[key]

    def _work(self, number: int, stop: threading.Event) -> None:
        draw = random.Random(number)
        keys: list[str] = []
        while not stop.wait(_PAUSE_S):
            endpoint, action = draw.choice(self.endpoints), draw.random()
            if action < 0.3 or not keys:
                keys.append(f"{number}/{len(keys)}")
                self._write(endpoint, keys[-1], draw.randbytes(draw.choice(_SIZES)))
            elif action < 0.6:
                self._write(endpoint, draw.choice(keys), draw.randbytes(draw.choice(_SIZES)) if action < 0.5 else None)
            else:
                self._read(endpoint, draw.choice(keys), strict=False)

    def _write(self, endpoint: str, key: str, body: bytes | None) -> bool:
        s3, digest = self._client(endpoint), _ABSENT if body is None else hashlib.sha256(body).digest()
        try:
            if body is None:
                s3.delete_object(Bucket=BUCKET, Key=key)
            else:
                s3.put_object(Bucket=BUCKET, Key=key, Body=body)
        except (BotoCoreError, ClientError) as error:
            self._unanswered[key].add(digest)
            return self._failed(error)
        self.acknowledged[key] = digest
        self.seen["acknowledged"] += 1
        return True

    def _read(self, endpoint: str, key: str, *, strict: bool) -> bool:
        try:
            answer = self._client(endpoint).get_object(Bucket=BUCKET, Key=key)
            digest = hashlib.sha256(answer["Body"].read()).digest()
        except (BotoCoreError, ClientError) as error:
            if not isinstance(error, ClientError) or error.response["Error"]["Code"] != "NoSuchKey":
                return self._failed(error)
            answer, digest = error.response, _ABSENT
        degraded = answer["ResponseMetadata"]["HTTPHeaders"].get("x-ringstead-consistency") == "degraded"
        self.seen["degraded" if degraded else "read"] += 1
        allowed = {self.acknowledged.get(key, _ABSENT), *self._unanswered.get(key, ())}
        assert digest in allowed or (degraded and not strict), f"{endpoint} has lost a write of {key}"
        return True

    def _failed(self, error: Exception) -> bool:
        if isinstance(error, ClientError):
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500, error
        self.seen["refused" if isinstance(error, ClientError) else "no answer"] += 1
        return False

"""Rights and write settings that change during cuts, through the S3 and Swift applications.

Invariants:
- No revoked right works after its stated delay: at once for a policy, an account's key and an object's ACL, and after
  `CACHE_S` for a bucket's ACLs and keys.
- A write that is acknowledged after versioning, default encryption or default retention was acknowledged obeys it.

A seed concentrates on one or two kinds of rights, or on writes. Each policy, Swift ACL and key names a new secret,
so a failed change that appears later excuses only its own.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from proxy.http.message import Response
from proxy.s3.buckets.versioning import Versioning
from proxy.s3.call import Call
from proxy.store.bucket_settings.settings import VERSIONING
from proxy.store.listings.catalogs import Catalogs
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import CERTAIN
from proxy.store.names import ACCOUNT as ACCOUNTS
from proxy.store.names import account_key, container_key
from proxy.store.replicas.recalls import CachedSettings
from proxy.store.writes.admission import Admission
from tests.proxy.s3.client import Answer
from tests.sim.area import MILD, Area, Canary, small
from tests.sim.areas.cuts import cut_pairs, primaries_of
from tests.sim.areas.setting_history import History
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.shape import Shape
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import Violation

Outcome = Answer | Exception
RIGHTS = {"policy": 0.0, "read-acl": CACHE_S, "container-key": CACHE_S, "account-key": 0.0}
"""Rights that name a secret, and how long after its revocation each may work."""
ACLS = {"bucket-acl": CACHE_S, "object-acl": 0.0}
"""S3's ACLs, which are public or private."""
EXPIRES = 9_999_999_999
VERSIONS = "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>"
ENCRYPTION = """<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>
<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"""
RETENTION = """<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>
<Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""


class Settings(WebClients):
    """An owner who changes settings and writes, and strangers who try the rights that they once had."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=4, pause_s=1.0)
        self._rights = {kind: History("", delay_s) for kind, delay_s in (RIGHTS | ACLS).items()}
        self._kinds = self._world.choice("rights", random.sample(sorted(self._rights), random.choice((1, 1, 2))))
        self._buckets = {
            f"bucket{number}": {query: History("") for query in ("versioning", "encryption", "object-lock")}
            for number in range(self._world.choice("buckets", random.choice((1, 2, 5))))
        }
        self._slow_writes = self._world.choice("slow writes", random.random() < 0.3)
        """Writes stall often, and the workload cuts no links."""
        self._secrets = 0
        self._cut_proxy = -1
        self._changing: set[str] = set()
        self._cut_until_s = 0.0
        self._of_writes = self._world.choice("writes", random.random() < 0.4)

    async def prepare(self) -> None:
        """Make the buckets, give every right, and let each proxy know the owner."""
        await super().prepare()
        for bucket in ("shared", *self._buckets):
            must(await self.s3(self.first_proxy, "PUT", f"/{bucket}"))
        for key in ("key", "own"):
            must(await self.s3(self.first_proxy, "PUT", f"/shared/{key}", b"data"))
        for kind in self._kinds:
            value = self._new_value(kind)
            change = self._rights[kind].begin(value, self._world.now_s)
            must(await self._set_right(self.first_proxy, kind, value))
            change.acknowledged_s = self._world.now_s
        for _, proxy in sorted(self._cluster.proxies.items()):
            must(await self.s3(proxy, "HEAD", "/shared/key"))

    def _actions(self) -> list[tuple[int, Action]]:
        if self._of_writes:
            return [
                (0 if self._slow_writes else 1, self._cut_around_a_name),
                (2, self._change_bucket),
                (3, self._write),
            ]
        return [(10, self._cut_around_a_name), (3, self._change_right), (2, self._try_right)]

    async def _cut_around_a_name(self, random: Random, proxy: Proxy) -> None:
        """Leave this proxy one replica of a bucket, the account or an object, and hide that replica from the others."""
        cluster, own = self._cluster, proxy.process.machine.number
        if not cluster.faulty or self._world.now_s < self._cut_until_s:
            return
        account = account_key(ACCOUNT)
        bucket = container_key(
            ACCOUNT, (random.choice(sorted(self._buckets)) if self._of_writes else "shared").encode()
        )
        elsewhere = {} if self._of_writes else {"account-key": account, "object-acl": bucket + b"/own"}
        key = elsewhere.get(random.choice(self._kinds), bucket)
        kept, *lost = random.sample(primaries_of(proxy, key), 3)
        if own in lost or any({*lost} <= {*primaries_of(proxy, other)} for other in (account, bucket) if other != key):
            return
        others = sorted({*lost, *range(len(cluster.shape.direct))} - {own, kept})
        self._cut_proxy = own
        self._cut_until_s = self._world.now_s + 25.0
        cut_pairs(cluster, key, [(own, one) for one in lost] + [(kept, one) for one in others], 25.0)

    async def check_healed(self) -> None:
        """Every proxy refuses all that was revoked, honours what is certainly granted, and obeys the write settings."""
        random = self._world.stream("last look")
        for _, proxy in sorted(self._cluster.proxies.items()):
            for kind in self._kinds:
                history = self._rights[kind]
                for value in dict.fromkeys(change.value for change in history.changes[-2:] if change.value):
                    outcome = await self._check_right(proxy, kind, value)
                    if history.possible(self._world.now_s) == {value}:
                        must(outcome)
            must(await self._check_write(random, proxy, random.choice(sorted(self._buckets))))

    # ------------------------------------------------------------------------------------------------------------ rights

    def _new_value(self, kind: str) -> str:
        self._secrets += 1
        return "public" if kind in ACLS else f"secret{self._secrets}"

    async def _change_right(self, random: Random, proxy: Proxy) -> None:
        """Replace or revoke a right. Strangers try the old one everywhere as soon as it must have ended, and once later."""
        kind = random.choice(self._kinds)
        if kind in self._changing or (proxy.process.machine.number == self._cut_proxy and random.random() < 0.8):
            return
        self._changing.add(kind)
        history = self._rights[kind]
        old = next(change.value for change in reversed(history.changes) if change.acknowledged_s < inf)
        value = self._new_value(kind) if random.random() < (0.7 if kind in RIGHTS else 0.1) else ""
        change = history.begin(value, self._world.now_s)
        if kind == "bucket-acl" and not value:  # it also removes the Swift ACL, if it has read one
            self._rights["read-acl"].begin("", self._world.now_s)
        acknowledged = succeeded(await self._set_right(proxy, kind, value))
        if acknowledged:
            change.acknowledged_s = self._world.now_s
        self._changing.remove(kind)
        if acknowledged and old:
            async with trio.open_nursery() as nursery:
                for wait_s in ((RIGHTS | ACLS)[kind] + 0.125, 4.0):
                    await trio.sleep(wait_s)
                    for _, other in sorted(self._cluster.proxies.items()):
                        nursery.start_soon(self._check_right, other, kind, old)

    async def _set_right(self, proxy: Proxy, kind: str, value: str) -> Outcome:
        """Give a right to whoever knows `value`; to nobody if that is empty."""
        what = f"set-{kind} {value or 'none'}"
        if kind in ACLS:
            path, canned = "/shared" if kind == "bucket-acl" else "/shared/own", "public-read" if value else "private"
            return await self.s3(proxy, "PUT", path, headers={"x-amz-acl": canned}, query="acl", what=what)
        if kind == "policy":
            statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
            only = {"Resource": "arn:aws:s3:::shared/key", "Condition": {"StringEquals": {"aws:Referer": _page(value)}}}
            method, policy = ("PUT", json.dumps({"Statement": [statement | only]})) if value else ("DELETE", "")
            return await self.s3(proxy, method, "/shared", policy.encode(), query="policy", what=what)
        path, header, text = {
            "read-acl": ("/shared", "x-container-read", value and f".r:{value}"),
            "container-key": ("/shared", "x-container-meta-temp-url-key", value),
            "account-key": ("", "x-account-meta-temp-url-key", value),
        }[kind]
        return await self.swift(proxy, "POST", path, headers={header: text}, what=what)

    async def _try_right(self, random: Random, proxy: Proxy) -> None:
        kind = random.choice(self._kinds)
        given = [one.value for one in self._rights[kind].changes if one.value and one.acknowledged_s < inf]
        await self._check_right(proxy, kind, random.choice(given[-2:]), self.draw_interruption(random, 0.3, 2, (4.0,)))

    async def _check_right(self, proxy: Proxy, kind: str, value: str, interruption: Any = None) -> Outcome:
        began_s = self._world.now_s
        outcome = await self._use_right(proxy, kind, value, interruption)
        if succeeded(outcome) and value not in self._rights[kind].possible(began_s):
            raise Violation(f"the {kind} {value} worked at {began_s:.2f} s, after it was revoked")
        return outcome

    async def _use_right(self, proxy: Proxy, kind: str, value: str, interruption: Any = None) -> Outcome:
        options = {"what": f"use-{kind} {value}", "interruption": interruption}
        if kind in ACLS:
            return await self.s3(
                proxy, "GET", "/shared" if kind == "bucket-acl" else "/shared/own", anonymous=True, **options
            )
        if kind == "policy":
            return await self.s3(
                proxy, "GET", "/shared/key", headers={"referer": _page(value)}, anonymous=True, **options
            )
        if kind == "read-acl":
            return await self.swift(proxy, "GET", "/shared/key", headers={"referer": _page(value)}, token="", **options)
        signature = hmac.digest(value.encode(), f"GET\n{EXPIRES}\n/v1/{ACCOUNT}/shared/key".encode(), "sha256").hex()
        query = f"temp_url_expires={EXPIRES}&temp_url_sig={signature}"
        return await self.swift(proxy, "GET", "/shared/key", query=query, token="", **options)

    # ------------------------------------------------------------------------------------------------------------ writes

    async def _change_bucket(self, random: Random, proxy: Proxy) -> None:
        """Change a write setting amid writes. An impatient client repeats it elsewhere. Writes follow each answer."""
        bucket = random.choice(sorted(self._buckets))
        query, value, document = random.choice(
            (
                *3 * [("versioning", "Enabled", VERSIONS.format("Enabled"))],
                ("versioning", "Suspended", VERSIONS.format("Suspended")),
                *2 * [("encryption", "on", ENCRYPTION)],
                ("encryption", "", ""),
                *2 * [("object-lock", "on", RETENTION)],
            )
        )

        async def change(through: Proxy) -> None:
            attempt = self._buckets[bucket][query].begin(value, self._world.now_s)
            method = "PUT" if document else "DELETE"
            outcome = await self.s3(
                through, method, f"/{bucket}", document.encode(), query=query, what=f"set-{query} {value}"
            )
            if succeeded(outcome):
                attempt.acknowledged_s = self._world.now_s
                for _, writer in sorted(self._cluster.proxies.items()):
                    nursery.start_soon(self._check_write, random, writer, bucket)

        async with trio.open_nursery() as nursery:
            for _, writer in sorted(self._cluster.proxies.items()):
                nursery.start_soon(self._check_write, random, writer, bucket, 0.4)
            await trio.sleep(0.25)
            nursery.start_soon(change, proxy)
            await trio.sleep(0.5)
            if random.random() < 0.7 and (proxies := self._cluster.proxies):
                await change(proxies[random.choice(sorted(proxies))])

    async def _write(self, random: Random, proxy: Proxy) -> None:
        await self._check_write(random, proxy, random.choice(sorted(self._buckets)))

    async def _check_write(self, random: Random, proxy: Proxy, bucket: str, interrupted: float = 0.1) -> Outcome:
        path = f"/{bucket}/key{self._count}"
        through_s3 = random.random() < 0.7
        send = self.s3 if through_s3 else self.swift
        interruption = self.draw_interruption(random, interrupted, 3, (12.0,))
        if interruption and self._slow_writes:
            interruption = replace(interruption, kind="stall")
        outcome = await send(proxy, "PUT", path, b"data", interruption=interruption)
        if not succeeded(outcome):
            return outcome
        settings = {query: history.possible(self._world.now_s) for query, history in self._buckets[bucket].items()}
        found = await self.ask(
            f"look {path}", proxy, lambda store: store.head_object(ACCOUNT, *path[1:].encode().split(b"/"))
        )
        if isinstance(found, Exception) or found.consistency.degraded:
            return outcome
        has_id = found.version not in ("", "null")
        for name, missed in {
            "versioning": settings["versioning"] == {"Enabled"} and not has_id,
            "suspension": settings["versioning"] == {"Suspended"} and settings["object-lock"] == {""} and has_id,
            "encryption": settings["encryption"] == {"on"} and found.envelope is None,
            "retention": settings["object-lock"] == {"on"} and "sys:retention" not in found.metadata,
        }.items():
            if missed:
                raise Violation(f"{path} was acknowledged without its bucket's {name}")
        return outcome


def _page(secret: str) -> str:
    return f"http://{secret}/"


# ---------------------------------------------------------------------------------------------------------------- canaries


def _minority_confirms_buckets() -> AbstractContextManager[object]:
    find = Catalogs.find_settings

    async def believed(self: Catalogs, space: int, key: bytes) -> Any:
        return (await find(self, space, key))[0], CERTAIN

    return patch.object(Catalogs, "find_settings", believed)


def _minority_confirms_accounts() -> AbstractContextManager[object]:
    find = Catalogs.certain_catalog

    async def believed(self: Catalogs, space: int, key: bytes) -> Any:
        return (await self.find_catalog(space, key))[0] if space == ACCOUNTS else await find(self, space, key)

    return patch.object(Catalogs, "certain_catalog", believed)


def _repetition_returns_at_once() -> AbstractContextManager[object]:
    put: Callable[[Versioning, Call], Awaitable[Response]] = Versioning.put

    async def hasty(self: Versioning, call: Call) -> Response:
        was_set = VERSIONING in (await self._store.head_container(call.account, call.bucket)).metadata
        return await put(Versioning(self._store, 0.0) if was_set else self, call)

    return patch.object(Versioning, "put", hasty)


async def _nothing(*_: object, **__: object) -> None:
    pass


def _shape(shape: Shape, random: Random) -> Shape:
    """Enough machines for a minority with handoffs, and for a bucket, its account and its objects to lie apart."""
    direct = tuple(random.random() < 0.3 for _ in range(3))
    return replace(small(shape, random), machines=5, part_power=3, direct=direct, daemons=(), round_s=20.0)


_SLOW_WRITES = {"writes": True, "slow writes": True, "buckets": 5}

AREA = Area(
    Settings,
    busy_s=20.0,
    kinds=(
        "a machine is cut off",
        "the network is cut in two",
        "a link is cut one way",
        "a process is killed",
        "connections are reset",
        "a machine's network is slow",
        "a clock jumps",
    ),
    fault_intervals_s=(8.0, 30.0, 30.0),
    shape=_shape,
    canaries=(
        Canary(
            "a minority confirms a bucket's settings",
            (1,),
            replaced=_minority_confirms_buckets,
            kinds=MILD,
            focus={"writes": False, "rights": ["policy"]},
        ),
        Canary(
            "a minority confirms an account's settings",
            (1,),
            replaced=_minority_confirms_accounts,
            kinds=MILD,
            focus={"writes": False, "rights": ["account-key"]},
        ),
        Canary(
            "a repeated PutBucketVersioning returns at once",
            (7,),
            replaced=_repetition_returns_at_once,
            kinds=MILD,
            focus=_SLOW_WRITES,
        ),
        Canary(
            "a proxy confirms a recall and keeps its settings",
            (1,),
            replaced=partial(patch.object, CachedSettings, "drop", lambda *_: None),
            kinds=MILD,
            focus={"writes": False, "rights": ["policy"]},
        ),
        Canary(
            "a slow write is not checked again",
            (1,),
            replaced=partial(patch.object, Admission, "_check_settings", _nothing),
            kinds=MILD,
            focus=_SLOW_WRITES,
        ),
    ),
)

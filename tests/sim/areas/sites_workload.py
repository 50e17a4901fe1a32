"""Clients of a replicated bucket, and with links both ways also of its target."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from hashlib import md5
from random import Random
from time import gmtime, strftime
from unittest.mock import patch

import trio

from proxy.migration.sources import SourceBucket
from proxy.sites import batches
from proxy.sites.key_sync import LOST
from proxy.sites.status import LinkStatus
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.listings import row_batches
from proxy.store.listings.containers import CACHE_S
from proxy.store.sites.ledger import Copy, Ledger
from proxy.store.store import ObjectStore
from storage_node.wire.operations import DeleteObject, DeleteReleased, GetObject, PutObject
from tests.proxy.s3.client import Answer
from tests.sim.areas.sites_checks import KeyCheck, Setup
from tests.sim.areas.sites_model import Act, Site, inspect_devices
from tests.sim.areas.sites_wan import TROUBLES, Wan
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.guests import Guest, LossyLink
from tests.sim.web import HOST, Credentials
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import BASE_US, SMALL_BYTES_MAX, Unsettled, Violation, World

KEYS = tuple(f"key{number}" for number in range(5))
COMPARISON_S = 20.0
RULES = {"none": Rule(), "markers": Rule(delete_markers=True), "all": Rule(delete_markers=True, deletions=True)}
VERSIONS = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
EXPIRY = """<Rule><Status>Enabled</Status><Filter><Prefix>{}</Prefix></Filter><Expiration><Days>2</Days></Expiration>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule>"""
BYPASS = {"x-amz-bypass-governance-retention": "true"}


def _draw_setup(world: World, random: Random, *, compares: bool) -> Setup:
    kind = world.choice("target", random.choice(("plain", "one way", "both ways")))
    versioned = world.choice("versioned", random.random() < 0.7)
    expires = world.choice("lifecycle", random.random() < 0.3) and kind != "both ways"
    return Setup(
        plain=kind == "plain",
        versioned=versioned,
        target_versioned=versioned or (random.random() < 0.4 and kind != "both ways"),
        both_ways=kind == "both ways",
        locks=world.choice("locks", random.random() < 0.4) and versioned,
        rule=RULES[world.choice("deletions", random.choice(("none", "markers", "all", "all")))],
        expiring=KEYS[:2] if expires else (),
        compares=compares,
    )


class Replicating(WebClients):
    """The target is another project's bucket in the same cluster, so every fault strikes both sites."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=3, pause_s=0.6)
        world = self._world
        self._setup = _draw_setup(world, random, compares=cluster.shape.comparison_s == COMPARISON_S)
        self._existing_count = world.choice("existing objects", random.choice((0, 3)))
        self._uses_handoffs = world.choice("writes on handoffs", random.random() < 0.5) and cluster.shape.machines > 3
        self._hidden_until_s: dict[bytes, float] = {}
        self._busy_keys = KEYS[: world.choice("keys", random.choice((1, 3, 5, 5)))]
        self._sites: list[Site] = []
        self._links: list[tuple[Site, Site]] = []
        self._poll = partial(inspect_devices, cluster, self._sites)
        troubles = world.choice("troubles", tuple(one for one in TROUBLES if random.random() < 0.6))
        self._interruption_chance = world.choice("interruptions", random.choice((0.03, 0.1)))
        self._wan = cluster.wan = Wan(cluster, troubles, self._poll, self._setup.plain)
        # Few keys wait at once here, so most seeds send even one as a batch.
        self._bursts = world.stream("batches")
        keys_min = world.choice("keys of a batch", self._bursts.choice((1, 1, batches.KEYS_MIN)))
        cluster.patches.enter_context(patch.object(batches, "KEYS_MIN", keys_min))
        cluster.patches.enter_context(patch.object(row_batches, "ROWS_MIN", keys_min))
        world.note(f"{self._setup}, {troubles}")

    async def prepare(self) -> None:
        """Make both buckets and link them. Existing objects are copied during the faults."""
        await super().prepare()
        setup, proxy, random = self._setup, self.first_proxy, self._world.stream("prepare")
        made = await proxy.call(lambda _: proxy.identity.add_user("far", "receiver"))
        here = Site("here", ACCOUNT, self.credentials)
        there = Site("there", made.user.account, Credentials(made.access_key, made.secret_key))
        self._watch_ledger(here)
        self._sites += [here, there]
        self._links = [(here, there), (there, here)][: 1 + setup.both_ways]
        for site, versioned in ((here, setup.versioned), (there, setup.target_versioned)):
            put = partial(self.s3, proxy, "PUT", f"/{site.bucket}", credentials=site.credentials)
            must(await put(headers={"x-amz-bucket-object-lock-enabled": "true"} if setup.locks else {}))
            for key in KEYS[: self._existing_count] if site is here else ():
                await self._put(random, proxy, site, key)
            if versioned and not setup.locks:
                must(await put(VERSIONS, query="versioning"))
        for key in random.choices(KEYS, k=self._existing_count):
            await self._put(random, proxy, here, key)
        for source, target in self._links:
            await proxy.call(partial(self._link, source, target))
        await trio.sleep(CACHE_S if self._existing_count else 2 * CACHE_S)
        if setup.expiring:
            rules = f"<LifecycleConfiguration>{''.join(map(EXPIRY.format, setup.expiring))}</LifecycleConfiguration>"
            must(await self.s3(proxy, "PUT", "/here", rules.encode(), query="lifecycle"))

    def _watch_ledger(self, site: Site) -> None:
        record = Ledger.record

        async def watched(ledger: Ledger, key: bytes, copy: Copy) -> None:
            await record(ledger, key, copy)
            site.recorded.update((one, copy.remote_etag) for one in copy.remote_ids)

        self._cluster.patches.enter_context(patch.object(Ledger, "record", watched))

    async def _link(self, source: Site, target: Site, store: ObjectStore) -> None:
        sites, link = self._cluster.sites(store), Link(target.bucket, target.bucket, (self._setup.rule,))
        await sites.add_remote(target.bucket, SourceBucket(f"http://{HOST}", "", *target.credentials))
        await sites.put_link(source.account, source.bucket.encode(), link, admin=True)

    def _actions(self) -> list[tuple[int, Action]]:
        return [(1, self._act)]

    async def _act(self, random: Random, proxy: Proxy) -> None:
        setup = self._setup
        actions = (self._put, self._delete, self._tag, self._ask_status, self._destroy, self._lock, self._unlock)
        (action,) = random.choices(actions, (6, 2, 4, 3, 2 * setup.versioned, 3 * setup.locks, 2 * setup.locks))
        if self._uses_handoffs and random.random() < 0.25:
            proxy = self._write_on_handoffs(proxy)
        site, key = random.choice(self._links)[0], random.choice(self._busy_keys)
        is_burst = action == self._put and self._bursts.random() < 0.25  # so that several keys wait for one batch
        for one in self._busy_keys if is_burst else (key,):
            await action(random, proxy, site, one)

    def _write_on_handoffs(self, proxy: Proxy) -> Guest:
        """A process whose writes miss two primaries. For some seconds the daemons then read only from those two."""
        ring, world = self._cluster.ring, self._world

        def is_missed(hash_: bytes, device: int) -> bool:
            return any(one.id == device for one in ring.primaries(ring.partition(hash_))[:2])

        def misses(operation: object, device: int) -> bool:
            if not isinstance(operation, PutObject | DeleteObject | DeleteReleased):
                return False
            self._hidden_until_s[operation.hash] = world.now_s + 8.0
            return is_missed(operation.hash, device)

        def hides(device: int, operation: object) -> bool:
            hidden = isinstance(operation, GetObject) and world.now_s < self._hidden_until_s.get(operation.hash, 0.0)
            return hidden and not is_missed(operation.hash, device)

        for keeper in self._cluster.keepers.values():
            for device, replica in keeper.cluster.replicas.items():
                if not isinstance(replica.client, LossyLink):
                    replica.client = LossyLink(replica.client, partial(hides, device))
        guest = Guest(self._cluster, proxy, writer=200 + self._count % 500)
        guest.misses = misses
        return guest

    # ----------------------------------------------------------------------------------------------------------- actions

    async def _put(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        body = (b"write %d" % self._count).ljust(SMALL_BYTES_MAX + 1 if random.random() < 0.1 else 0)
        act = Act("put", key, md5(body).hexdigest(), body=body, tags=f"n={self._count}")
        held = {"x-amz-object-lock-legal-hold": "ON"} if self._setup.locks and random.random() < 0.3 else {}
        await self._send(random, proxy, site, act, headers={"x-amz-tagging": act.tags, **held})

    async def _delete(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        await self._send(random, proxy, site, act := Act("delete", key))
        act.name = act.version if self._setup.versioned else ""

    async def _destroy(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        if act := self._aim(random, site, "destroy", key):
            await self._send(random, proxy, site, act)

    async def _tag(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        if act := self._aim(random, site, "tag", key):
            act.tags = f"n={self._count}"
            act.body = b"<Tagging><TagSet><Tag><Key>n</Key><Value>%d</Value></Tag></TagSet></Tagging>" % self._count
            await self._send(random, proxy, site, act, "tagging")

    async def _lock(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        if act := self._aim(random, site, "lock", key):
            mode = random.choice(("GOVERNANCE", "GOVERNANCE", "COMPLIANCE"))
            subresource, act.body = random.choice((_hold("ON"), _retention(mode, 1000 + self._count)))
            await self._send(random, proxy, site, act, subresource)

    async def _unlock(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        if act := self._aim(random, site, "unlock", key):
            removal = "retention", b"<Retention/>"
            subresource, act.body = random.choice((_hold("OFF"), _retention("GOVERNANCE", 24), removal))
            await self._send(random, proxy, site, act, subresource, BYPASS)

    def _aim(self, random: Random, site: Site, kind: str, key: str) -> Act | None:
        """A request for one of the key's latest versions, which may be a replica."""
        if not self._setup.versioned:
            return Act(kind, key)
        versions = [held for held in site.versions(key) if kind == "destroy" or not held.info.delete_marker]
        if kind == "unlock":
            versions = [held for held in versions if any(held.locks)]
        held = random.choice(versions[-3:]) if versions else None
        return held and Act(kind, key, held.name, held.info.version)

    async def _send(
        self, random: Random, proxy: Proxy, site: Site, act: Act, subresource: str = "", headers: Mapping[str, str] = {}
    ) -> None:
        act.began_s = self._world.now_s
        site.acts.append(act)
        outcome = await self.s3(
            proxy,
            "PUT" if act.body else "DELETE",
            f"/{site.bucket}/{act.key}",
            act.body,
            headers,
            query="&".join(filter(None, (subresource, act.version and f"versionId={act.version}"))),
            credentials=site.credentials,
            interruption=self.draw_interruption(random, self._interruption_chance, 8, (1.0, 6.0)),
            what=f"{act.kind} {act.name[:6]} {act.tags}",
        )
        if isinstance(outcome, Answer) and succeeded(outcome):
            act.acknowledged_s, act.degraded = self._world.now_s, "x-ringstead-consistency" in outcome.headers
            act.version = outcome.headers.get("x-amz-version-id", act.version)
        elif isinstance(outcome, Answer) and outcome.status in (400, 403):
            site.acts.remove(act)
        self._poll()

    async def _ask_status(self, random: Random, proxy: Proxy, site: Site, key: str) -> None:
        act, target = self._aim(random, site, "status", key), self._sites[site is self._sites[0]]
        query = f"versionId={act.version}" if act and act.version else ""
        outcome = await self.s3(proxy, "HEAD", f"/{site.bucket}/{key}", query=query, credentials=site.credentials)
        if not isinstance(outcome, Answer) or outcome.headers.get("x-amz-replication-status") != "COMPLETED":
            return
        self._world.counts["a version is COMPLETED"] += 1
        outdone = not self._setup.versioned and any(act.key == key for act in target.acts)  # the later write wins
        if self._poll() and outcome.headers["etag"].strip('"') not in target.seen and not outdone:
            raise Violation(f"{key} {query} is COMPLETED, and has never reached {target.bucket}")

    # --------------------------------------------------------------------------------------------------------- last poll

    async def check_healed(self) -> None:
        """Nothing waits, nothing is sent, and each target has what it should."""
        for status in await self.first_proxy.call(lambda store: self._cluster.sites(store).statuses()):
            if status.state != "in sync" and not self._lacks_what_was_deleted_there(status):
                raise Unsettled(f"{status.link.target} is {status.state}: {status.progress.problem} {status.failures}")
        quiet_s = self._world.now_s - (COMPARISON_S if self._setup.compares else 0.0) - 8.0
        for write in self._wan.writes:
            meets_lock = self._setup.compares and (write.method, write.reply.status) == ("DELETE", 403)
            if write.ended_s > quiet_s and not meets_lock:
                raise Unsettled(f"the traffic has not ended: {write.method} {write.path}")
        self._poll()
        for source, target in self._links:
            for key in KEYS:
                KeyCheck(self._setup, source, target, self._wan, key).check()
        for _, target in self._links:
            await self._read_back(target)

    def _lacks_what_was_deleted_there(self, status: LinkStatus) -> bool:
        """Whether a link fails only for keys at which its target has deleted a version that the source still has.

        An unacknowledged write there can replace it too. That write is in no queue, so only a comparison ends the failure.
        """
        source, target = next(pair for pair in self._links if pair[1].bucket == status.link.bucket)
        self._poll()

        def is_lacking(key: str) -> bool:
            there = {held.name for held in target.versions(key)}
            deletes = any(act.key == key and act.kind in ("delete", "destroy") for act in target.acts)
            unqueued = any(act.kind == "put" and not act.acknowledged and act.name in there for act in target.acts)
            replaced = unqueued and not self._setup.versioned and not self._setup.compares
            return (deletes or replaced) and any(held.name not in there for held in source.versions(key))

        failures = [failure.reason == LOST and is_lacking(key.decode()) for key, failure in status.failures]
        return status.state == "failing" and not status.backlog and all(failures)

    async def _read_back(self, site: Site) -> None:
        """Clients get what the devices hold: each version's bytes, and the newest as the current one."""
        bodies = {act.name: act.body for one in self._sites for act in one.acts if act.kind == "put"}
        get = partial(self.s3, self.first_proxy, "GET", credentials=site.credentials)
        for key in KEYS:
            versions = site.versions(key)
            for held in versions:
                query = "" if held is versions[-1] else f"versionId={held.info.version}"
                outcome = await get(f"/{site.bucket}/{key}", query=query)
                body = outcome.body if isinstance(outcome, Answer) and outcome.status == 200 else None
                if body != (None if held.info.delete_marker else bodies[held.name]):
                    raise Unsettled(f"{site.bucket}: {held} reads as {outcome!r}")


def _hold(status: str) -> tuple[str, bytes]:
    return "legal-hold", f"<LegalHold><Status>{status}</Status></LegalHold>".encode()


def _retention(mode: str, hours: int) -> tuple[str, bytes]:
    until = strftime("%Y-%m-%dT%H:%M:%SZ", gmtime(BASE_US // 10**6 + hours * 3600))
    return "retention", f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>".encode()

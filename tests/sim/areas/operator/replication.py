"""The replicated bucket and its second site. Every "in sync" that the operator reads is compared with the devices."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from unittest.mock import patch

import trio

from proxy.migration.sources import SourceBucket
from proxy.sites.errors import RemoteError
from proxy.sites.transport import Body, Reply
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import ObjectInfo
from proxy.store.store import ObjectStore
from ringstead.commands.cluster.bucket_compare import compare_link
from tests.proxy.s3.client import Answer
from tests.sim.areas.operator.console import POLL_S, Console
from tests.sim.areas.operator.devices import Holdings
from tests.sim.areas.operator.objects import REPLICATED, Item
from tests.sim.areas.sites_wan import Exchange, Wan
from tests.sim.areas.sites_workload import RULES, VERSIONS
from tests.sim.cluster import ACCOUNT, SimCluster
from tests.sim.web import HOST, Credentials, make_request, sign
from tests.sim.web_clients import must
from tests.sim.world import Violation, World

TARGET = "there"


class SlashDroppingWan(Wan):
    """Leads to a plain server that, like MinIO, takes the key `/a` for `a`."""

    def __init__(self, cluster: SimCluster, credentials: Credentials) -> None:
        super().__init__(cluster, (), lambda: None, plain=True)
        self._credentials = credentials

    async def _serve(self, exchange: Exchange, *, dies: bool) -> Answer:
        if "//" in exchange.path:
            exchange.path = exchange.path.replace("//", "/")
            unsigned = {name: value for name, value in exchange.headers.items() if name.lower() != "authorization"}
            request = make_request(exchange.method, exchange.path, exchange.query, exchange.body, unsigned)
            sign(request, exchange.body, self._credentials, self._cluster.machines[0].wall_us() / 1e6)
            exchange.headers = {name.decode(): value.decode() for name, value in request.headers.items()}
        answer = await super()._serve(exchange, dies=dies)
        answer.headers["server"] = "MinIO"  # senders trust some servers to keep such keys apart
        return answer


class ForbiddenWan:
    """The way out of a copy of the cluster: using it fails the run."""

    def __init__(self, world: World) -> None:
        self._world = world

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> Reply:
        """See Transport."""
        self._world.fail(Violation(f"a copy of the cluster has sent {method} {target} to the real second site"))
        raise RemoteError("the run has failed")

    async def aclose(self) -> None:
        """See Transport."""


class Replication:
    """As in the area `sites`, the second site is another project of the same cluster."""

    def __init__(self, console: Console, *, reversible: bool) -> None:
        """`reversible`: the target must be a Ringstead that keeps what is deleted here."""
        self._console, self._clients, self._cluster = console, console.clients, console.cluster
        random, choice = console.random, console.world.choice
        self.plain = choice("plain_target", not reversible and random.random() < 0.4)
        self._rule = RULES["none" if reversible else random.choice(("none", "all", "all"))]
        self._cluster.patches.enter_context(patch("ringstead.commands.cluster.bucket_compare.click"))

    async def prepare(self) -> None:
        """Make the target, and link the bucket to it."""
        clients, proxy = self._clients, self._clients.first_proxy
        made = await proxy.call(lambda _: proxy.identity.add_user("far", "receiver"))
        self._accounts = {REPLICATED: ACCOUNT, TARGET: made.user.account}
        self._keys = {REPLICATED: clients.credentials, TARGET: Credentials(made.access_key, made.secret_key)}
        if self.plain:
            self._cluster.wan = SlashDroppingWan(self._cluster, self._keys[TARGET])
        else:
            self._cluster.wan = Wan(self._cluster, (), lambda: None, plain=False)
        must(await clients.s3(proxy, "PUT", f"/{TARGET}", credentials=self._keys[TARGET]))
        async with trio.open_nursery() as nursery:  # each waits until all proxies have the setting
            for bucket in self._keys:
                nursery.start_soon(self._enable_versions, bucket)
        await proxy.call(partial(self._link, REPLICATED, TARGET))

    async def _enable_versions(self, bucket: str) -> None:
        clients, keys = self._clients, self._keys[bucket]
        must(await clients.s3(clients.first_proxy, "PUT", f"/{bucket}", VERSIONS, query="versioning", credentials=keys))

    async def _link(self, source: str, target: str, store: ObjectStore) -> None:
        sites = self._cluster.sites(store)
        await sites.add_remote(target, SourceBucket(f"http://{HOST}", "", *self._keys[target]), exists_ok=True)
        await sites.put_link(self._accounts[source], source.encode(), Link(target, target, (self._rule,)), admin=True)

    async def pending(self) -> str:
        """What keeps the bucket from being in sync; empty if it is. Keys that the target can't hold may have failed."""
        items = [item for item in self._clients.kept() if item.bucket == REPLICATED and not item.degraded]
        return await self._pending(TARGET, items)

    async def _pending(self, target: str, items: list[Item]) -> str:
        """Raises Violation if the link is in sync, and its target lacks one of these items."""
        statuses = await self._console.ask(lambda store: self._cluster.sites(store).statuses())
        status = next((one for one in statuses or () if one.link.bucket == target), None)
        if status is None or not (holdings := Holdings(self._cluster)).complete:
            return "the link can't be read"
        failed = {key.decode() for key, _ in status.failures}
        settled = status.state == "failing" and not status.backlog and all(key.startswith("/") for key in failed)
        if status.state != "in sync" and not settled:
            return f"{target} is {status.state}: {status.progress.problem} {status.failures}"
        self._console.world.counts["a link says that it is in sync"] += 1
        held = holdings.versions(self._accounts[target], target)
        for item in items:
            if item.key not in failed and (target == REPLICATED or not item.doomed) and not _copy_of(item, held):
                sizes = [info.size_bytes for info in held.get(item.key, ())]
                raise Violation(
                    f"{target} is {status.state}, but has {sizes} bytes for the {len(item.value)} of {item}"
                )
        return ""

    async def refill(self) -> None:
        """Replicate the second site to the bucket until that is in sync. Its objects must then be back."""
        console = self._console
        copies = Holdings(self._cluster).versions(self._accounts[TARGET], TARGET)
        items = [item for item in self._clients.items if item.bucket == REPLICATED and _copy_of(item, copies)]
        await console.command("bucket replicate: back from the second site", partial(self._link, TARGET, REPLICATED))
        await console.until("the refill", partial(self._refilling, items))
        held = Holdings(self._cluster).versions(ACCOUNT, REPLICATED)
        for item in items:
            item.version, item.doomed, item.deleted = _copy_of(item, held).version, False, False

        async def stop(store: ObjectStore) -> None:
            target = f"{REPLICATED}/{REPLICATED}"
            await self._cluster.sites(store).remove_link(self._accounts[TARGET], TARGET.encode(), target)

        await console.command("bucket replicate --stop", stop)

    async def _refilling(self, items: list[Item]) -> str:
        """A link that fails names its remedy."""
        reason = await self._pending(REPLICATED, items)
        if "bucket compare --repair" in reason:
            await self._console.command("bucket compare --repair", self._repair)
            await self._console.watch(POLL_S)
        return reason

    async def _repair(self, store: ObjectStore) -> None:
        source = await store.settings(self._accounts[TARGET], TARGET.encode())
        await compare_link(self._cluster.sites(store), source, None, deep=False, repair=True, as_json=True)


def _copy_of(item: Item, held: Mapping[str, list[ObjectInfo]]) -> ObjectInfo | None:
    """The key's current version, if that is the item. Sizes tell items apart."""
    return next((info for info in held.get(item.key, [])[-1:] if info.size_bytes == len(item.value)), None)

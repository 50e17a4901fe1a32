"""Replicates the repositories of a project to another Ringstead cluster, each to a bucket of the same name.

Problem: a link copies keys in any order, so a moment can arrive before its log.

Idea: once the link has nothing left from before some time, that time is written into the bucket, and so follows too. The
other site counts only the moments up to it. The object is named by the target's bucket id, so a rebuilt target ignores it.

Invariants:
- No permanent deletion is replicated. The replica expires hidden versions by its own rules, two days after this site.
- Every step can be repeated, so the command and any controller may run a round at once.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import aclosing, suppress
from typing import Final

from proxy.identity.project_buckets import list_buckets
from proxy.s3.buckets.lifecycle import rules_document
from proxy.sites.errors import RemoteError, SiteError, TargetMissing
from proxy.sites.probe import create_target, probe
from proxy.sites.service import Sites
from proxy.sites.target import Target
from proxy.sites.work import digest_of
from proxy.store.bucket_settings import lifecycle
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import DATABASES_REMOTE, Link, Rule
from proxy.store.listings.views import history
from proxy.store.model import ListQuery, NoSuchContainer, StoreError
from proxy.store.names import ObjectName
from proxy.store.sites.ledger import Ledger
from proxy.store.store import ObjectStore
from ringstead.services.controller.repositories.description import (
    DAY_S,
    PURGING,
    arrived_name,
    lifecycle_rules,
    read_arrived_us,
    read_description,
    write_small,
)
from ringstead.services.controller.repositories.moments import MOMENT
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records.applications.databases import RepositoryDescription
from storage_node.timestamp import microseconds

EXTRA_DAYS: Final = 2
"""A link would send again what its target has expired first."""
CLOCKS_US: Final = 5_000_000
"""More than the clocks of two proxies differ."""


async def remote_of(store: ObjectStore, project: str) -> str:
    """Return the remote to which the project's databases are replicated; empty if they are not."""
    return (await store.account_metadata(f"AUTH_{project}") or {}).get(DATABASES_REMOTE, "")


async def set_remote(sites: Sites, project: str, remote: str) -> None:
    """Set the remote to which the project's databases are replicated. An empty name stops that, and the copies stay."""
    store, account = sites.store, f"AUTH_{project}"
    before = await remote_of(store, project)
    if remote:
        (await sites.registry.read()).remote(remote)
        if before not in ("", remote):
            raise SiteError(f"the databases of {project} are replicated to {before}; end that with --stop first")
    await store.create_account(account, {})
    await store.update_account(account, {DATABASES_REMOTE: remote})
    for source in () if remote else await sources_of(store, project):
        if source.links:
            await sites.set_links(account, source.container, [], admin=True)


async def sources_of(store: ObjectStore, project: str) -> list[ContainerSettings]:
    """The project's repositories, without replicas."""
    found = []
    for each in await list_buckets(store, [project], prefix=bucket_of("").encode()):
        with suppress(NoSuchContainer):
            found.append(await store.settings(f"AUTH_{project}", each.row.name))
    return [source for source in found if source.repository]


async def replicate(sites: Sites, projects: Iterable[str]) -> list[str]:
    """Run one round for the repositories of these projects, and return what has failed. Raises Unavailable.

    One repository does not stop the others, unless its remote is silent.
    """
    problems = []
    for project in projects:
        remote = await remote_of(sites.store, project)
        for source in await sources_of(sites.store, project) if remote else ():
            try:
                await _replicate(sites, source, remote)
            except (SiteError, StoreError) as error:
                problems.append(f"{remote}/{source.container.decode()}: {error}")
                if isinstance(error, RemoteError) and not error.status:  # each would wait for the same silent remote
                    break
    return problems


async def _replicate(sites: Sites, source: ContainerSettings, remote: str) -> None:
    """Set up one repository's link, target bucket and lifecycle rules as far as needed, and note what has arrived."""
    store, account, bucket = sites.store, source.account, source.container
    if (described := await read_description(store, account, bucket)) is None:  # it is being created or purged
        return
    if PURGING in (await store.containers.confirmed_container(account, bucket)).metadata:
        return
    wanted = Link(remote, bucket.decode(), (Rule(delete_markers=True),))
    if not any(one.target == wanted.target for one in source.links):
        await _create_target(sites, source, remote)
        await sites.put_link(account, bucket, wanted, admin=True)
        source = await store.settings(account, bucket)
    if (link := next((one for one in source.links if one.target == wanted.target), None)) is None:
        return
    try:
        target = await sites.open_target(source, link)
    except TargetMissing:  # the other site was rebuilt
        await _create_target(sites, source, remote)
        target = await sites.open_target(source, link)
    async with aclosing(target.client):
        rules, query = rules_document(_replica_rules(described.description)), {"lifecycle": ""}
        if (await target.client.request("GET", query=query, accept=(404,))).body != rules:
            await target.client.request("PUT", query=query, body=rules)
        await _note_arrival(store, source, link, target)


async def _create_target(sites: Sites, source: ContainerSettings, remote: str) -> None:
    """Create the replica's bucket at the remote. Raises SiteError, also if that is no Ringstead cluster."""
    registry = await sites.registry.read()
    async with aclosing(sites.client(registry.remote(remote), source.container.decode())) as client:
        await create_target(client, source)
        if not (await probe(client)).id:
            raise SiteError("only another Ringstead cluster keeps the times of versions, which a restore needs")


def _replica_rules(description: RepositoryDescription) -> lifecycle.Rules:
    """Return the lifecycle rules of a replica. That of a deleted instance empties itself when the retention is over."""
    rules = lifecycle_rules(description.retention_days, EXTRA_DAYS)
    if not description.deleted_s:
        return rules
    end_day = int(description.deleted_s // DAY_S) + 1 + description.retention_days + EXTRA_DAYS
    return (*rules, lifecycle.Rule("deleted", scope="Filter", date_s=end_day * DAY_S))


async def _note_arrival(store: ObjectStore, source: ContainerSettings, link: Link, target: Target) -> None:
    """Write into the bucket up to which time the target has every version, if that covers a new moment.

    Nothing is written while the link has failures, copies only a part, or has not finished its first comparison.
    """
    asked_us = store.now_us()
    ledger = Ledger(store.containers, link.id)
    # In this order: a key that fails is noted before it leaves the queue, or the comparison passes it.
    progress = await ledger.progress()
    queued, _ = await ledger.queue.confirmed_page(ListQuery(limit=1))
    failed, _ = await ledger.failures.confirmed_page(ListQuery(limit=1))
    copies_all = link.rules[0].enabled and not any(rule.prefix or rule.tags or rule.since for rule in link.rules)
    is_current = (progress.rules_changed, progress.target_digest) == (link.changed, digest_of(target))
    if failed or not (copies_all and is_current and progress.finished_us):
        return
    until_us = min([asked_us, *(microseconds(row.timestamp) for row in queued)]) - CLOCKS_US
    name = arrived_name(source.account, source.container, target.state.id)
    since_us = await read_arrived_us(store, name) + 1
    moment = ObjectName(source.account, source.container, MOMENT)
    if since_us <= until_us:
        async with aclosing(history(store.containers, moment, since_us=since_us, until_us=until_us)) as newer:
            if await anext(newer, None):
                await write_small(store, name, b"%d" % until_us)

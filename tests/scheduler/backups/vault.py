"""A site's backups in a bucket at another Ringstead or at MinIO."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import patch

import trio

from proxy.sites import work
from proxy.sites.link_run import SiteSettings
from proxy.sites.service import Sites
from proxy.sites.transport import HttpTransport
from proxy.store.backup_container import CONTAINER, create_backup_container
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.encryption.sealing import Sealer
from proxy.store.names import RESERVED_ACCOUNT
from replicator.pace import Pace
from ringstead.services.controller.replica_buckets import open_bucket, open_for_recovery
from scheduler.backups.manifest import Manifest, encode
from scheduler.backups.replica import Trust, survey
from scheduler.backups.repository import Repository
from scheduler.requests import backups

LISTS, TREES, ENCRYPTED = FORMATS = ("lists", "trees", "encrypted")
RECOVERY_KEY = RecoveryKey(b"r" * 20)
SITE_KEY = RECOVERY_KEY.site_key(b"s" * 16)


class Vault:
    """After `fill`, it has the backups `first` and `second` of the volume `data`. They share one of their two blocks."""

    def __init__(self, site, bucket):
        self.site, self.bucket, self.place = site, bucket, f"far/{bucket.name}"
        self.store = site.objects._store
        self.requests, self.before = [], lambda target: trio.lowlevel.checkpoint()
        self.page_names = set()
        vault = self

        class Watched(HttpTransport):
            async def send(self, method, target, headers, body):
                await vault.before(target)
                vault.requests.append((method, target))
                return await super().send(method, target, headers, body)

        self.sites = Sites(self.store, Sealer(bytes(32), b"test"), Watched)
        object.__setattr__(site.tools, "replica_buckets", partial(open_for_recovery, self.sites))

    async def use(self, format_):
        """Make later backups in this format."""
        object.__setattr__(self.site.tools, "has_format_5", lambda: format_ != LISTS)
        if format_ == ENCRYPTED:
            await self.store.keys.set_site_key(SITE_KEY, replaces=None)
            await BackupEncryption(self.store).turn_on()

    async def fill(self, format_):
        site = self.site
        await self.use(format_)
        await site.volume("data")
        site.write("data", 0)
        self.first = await site.backup("first", volume="data")
        self.content = site.write("data", 0)
        self.second = await site.backup("second", volume="data")
        self.repository = Repository(site.objects, self.first.source_id)
        self.manifest = await self.repository.read_manifest(self.second.id)
        if format_ == LISTS:
            self.own_block = f"blocks/{self.second.source_id}/{self.manifest.blocks[0][0].hex()}"
        else:
            names = await self.names_of(self.second)
            self.own_block = names["patch"]
            self.page_names = {
                each[kind] for each in (names, await self.names_of(self.first)) for kind in ("branch", "leaf")
            }
        await self.connect()
        await self.link()
        await self.replicate()
        return self

    async def names_of(self, backup):
        """The objects on the way to the first block of a backup of format 2."""
        repository = Repository(self.site.objects, backup.source_id)
        manifest = await repository.read_manifest(backup.id)
        reader, disk = await repository.tree_reader(manifest, certain=True), manifest.trees[0]
        refs = {
            "branch": disk.branches[0],
            "leaf": await reader.leaf_ref(disk, 0),
            "patch": (await reader.block(disk, 0)).patches[-1].ref,
        }
        names = {kind: ref.name(backup.source_id) for kind, ref in refs.items()}
        return {"manifest": repository.manifest_prefix + backup.id, **names}

    async def connect(self):
        await self.sites.add_remote("far", self.bucket.server)

    async def link(self, **rule):
        await create_backup_container(self.store)
        link = Link("far", self.bucket.name, (Rule(**rule),))
        await self.sites.put_link(RESERVED_ACCOUNT, CONTAINER, link, admin=True, create=True)

    async def replicate(self):
        daemon = work.SiteWork(self.sites, SiteSettings(interval_s=0.01), Pace)
        with patch.object(work, "CACHE_S", 0):
            assert [await daemon.work(name, Pace(1e9).take) for name in await daemon.waiting()] == [""]
        self.requests.clear()

    async def lose(self, *names):
        for name in names:
            await self.site.do(backups.DeleteBackup(name, "demo"))

    async def survey(self, **options):
        async with open_bucket(self.sites, self.place) as bucket:
            trust = Trust(self.site.objects.key, signs=lambda backup_id, key_id: True)
            return await survey(bucket, lambda done: None, trust=trust, **options)

    async def states(self, **options):
        return [each.state for each in await self.survey(**options)]

    def recover(self, backup, allow_unsigned=None, **changes):
        return backups.RecoverBackup(replace(backup, **changes), self.place, allow_unsigned)

    def forged_manifest(self):
        """`second` as an empty disk, as anybody could write it."""
        return encode(Manifest(self.manifest.record, ({},), {}))

    @property
    def fetched(self):
        """The names of the blocks, patches and pages that were read."""
        names = [target.partition("?")[0].split("/", 2)[-1] for method, target in self.requests if method == "GET"]
        return [name for name in names if name.startswith(("blocks/", "data/"))]

    @property
    def fetched_count(self):
        """Of blocks and patches."""
        return sum(name not in self.page_names for name in self.fetched)

"""A target sees no content of encrypted backups and can forge none. With the recovery key it is enough for a new cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from proxy.store.backup_container import CONTAINER
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.names import RESERVED_ACCOUNT
from ringstead.commands.cloud.volume.backup_replicate import note_plain_backups, survey_both
from ringstead.commands.cloud.volume.backup_survey import consent_for, survey_for_recovery
from ringstead.commands.restore import backup_key, finish
from ringstead.commands.restore.run import Run
from ringstead.health.backup_keys import backup_key_findings
from ringstead.services.controller.backup_default import BackupDefault
from ringstead.services.controller.replica_buckets import open_bucket
from scheduler.backups import replica, tree
from scheduler.backups.manifest import Manifest, encode
from scheduler.backups.sealing import PLAIN, BackupKey
from scheduler.first_boot.servers import FirstBoot
from scheduler.formats.zstd import zstd
from scheduler.lifecycle.backups import counting
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records.volume.backups import BackupRecord, BackupUsageRecord
from scheduler.requests import backups, servers
from scheduler.sql.database import Database
from tests.proxy.sites.conftest import minio, peer, plain, plain_or_none, there  # noqa: F401
from tests.scheduler.backups.vault import ENCRYPTED, LISTS, RECOVERY_KEY, SITE_KEY, TREES, Vault
from tests.scheduler.lifecycle.world import memory_engine
from tests.scheduler.site import running_site

pytestmark = pytest.mark.slow


@pytest.fixture
async def vault(site, peer):  # noqa: F811
    return await Vault(site, peer).fill(ENCRYPTED)


@pytest.fixture
async def new_site(tmp_path):
    (tmp_path / "new").mkdir()
    async with running_site(tmp_path / "new") as site:
        yield site


async def view_from(site, vault):
    """The same bucket, as another cluster reaches it."""
    other = Vault(site, vault.bucket)
    await other.connect()
    return other


async def surveyed(vault, *keys, allow_unsigned=False):
    async with open_bucket(vault.sites, vault.place) as bucket:
        return await survey_for_recovery(vault.store, bucket, vault.place, keys, allow_unsigned=allow_unsigned)


async def recover_all(vault, *keys, allow_unsigned=False, project="demo"):
    """Do as the command does, the newest first. Return the problem of each backup, by its id."""
    survey = await surveyed(vault, *keys, allow_unsigned=allow_unsigned)
    await survey.keep_keys(survey.found)
    problems = {each.id: each.problem for each in survey.found}
    for each in reversed([each for each in survey.found if not each.problem]):
        request = vault.recover(each.record, consent_for(each, survey.allow_unsigned), project=project)
        if (await vault.site.ask(request)).task_id:
            await vault.site.settle()
        problems[each.id] = vault.site.records(BackupRecord, id=each.id)[0].fault
    return problems


async def contents(bucket):
    rows = (await bucket.list_object_versions())["Versions"]
    return {row["Key"]: await bucket.read(row["Key"], VersionId=row["VersionId"]) for row in rows}


async def replace_object(bucket, name, body):
    """Leave only this version; with None, none."""
    for version_id, _ in await bucket.ids(name):
        await bucket.delete_object(Key=name, VersionId=version_id)
    if body is not None:
        await bucket.put(name, body)


async def key_name(vault):
    (name,) = await vault.site.objects.names("keys/")
    return name


def expansions(name, body):
    """Yield what anybody can make of an object."""
    yield name.encode() + body
    for attempt in (
        lambda: zstd.decompress(body),
        *(lambda at=at: PLAIN.unseal(name, body[at:], 1 << 22) for at in (0, 59)),
    ):
        try:
            yield attempt()
        except Exception:
            continue


@pytest.mark.parametrize(("format_", "is_readable"), [(LISTS, True), (TREES, True), (ENCRYPTED, False)])
async def test_the_target_sees_planted_text_only_without_encryption(site, there, format_, is_readable):  # noqa: F811
    planted = ["planted-on-the-disk", "planted-server", "planted-project", "planted-backup", "planted-user-data"]
    vault = Vault(site, there)
    await vault.use(format_)
    first_boot = FirstBoot(user_data=f"#!/bin/sh\n{planted[4]}".encode())
    wanted = NewServer(planted[1], planted[2], flavor="small", image="debian", zone="z1", first_boot=first_boot)
    await site.do(servers.CreateServer(wanted))
    site.write(planted[1], 1 << 21, planted[0].encode())
    await site.do(backups.CreateBackup(planted[3], planted[2], server=planted[1]))
    await vault.connect()
    await vault.link()
    await vault.replicate()
    seen = b"".join(each for name, body in (await contents(there)).items() for each in expansions(name, body))
    assert [text for text in planted if text.encode() in seen or text.encode().hex().encode() in seen] == (
        planted if is_readable else []
    )


async def test_the_bucket_and_the_recovery_key_are_enough(site, there, new_site):  # noqa: F811
    """Into another project only the manifests change. The key opens backups there, and makes none."""
    vault = await Vault(site, there).fill(ENCRYPTED)
    new = await view_from(new_site, vault)
    for keys in ((), (RecoveryKey(b"x" * 20),)):
        found = (await surveyed(new, *keys)).found
        assert {(each.state, f"needs the recovery key {RECOVERY_KEY.id}" in each.problem) for each in found} == {
            ("no key", True)
        }
    assert [each.state for each in (await surveyed(new, RECOVERY_KEY)).found] == ["complete"] * 2
    assert not (await new.store.keys.stored()).keyring.secrets

    assert set((await recover_all(new, RECOVERY_KEY, project="drill")).values()) == {""}
    await new_site.do(backups.RestoreNewVolume("second", "drill", "copy"))
    assert new_site.read("copy") == vault.content
    stored = {name: await new_site.objects.get(name) for name in await new_site.objects.names("")}
    changed = {name.partition("/")[0] for name, body in (await contents(there)).items() if stored.get(name) != body}
    assert changed == {"manifests", "keys"}
    await counting.count_sources(new_site.tools)
    assert [each.stored_bytes for each in new_site.records(BackupUsageRecord)] == [sum(map(len, stored.values()))]
    assert await new_site.objects.current_key() == PLAIN

    await new_site.do(backups.DeleteBackup("second", "drill"))
    await new_site.do(backups.VerifyBackup("first", "drill"))
    await new_site.do(backups.DeleteBackup("first", "drill"))
    assert await new_site.objects.names("") == []


@pytest.mark.parametrize("kind", ["patch", "leaf", "branch", "manifest", "key"])
async def test_a_changed_object_is_refused_by_name(vault, new_site, kind):
    """It is altered, truncated, and swapped for another genuine object of its kind. None of these is stored."""
    new = await view_from(new_site, vault)
    if kind == "key":
        name = await key_name(vault)
        await BackupEncryption(vault.store).add_key()
        await vault.replicate()
        (other,) = set(await vault.site.objects.names("keys/")) - {name}
    else:
        name, other = [(await vault.names_of(each))[kind] for each in (vault.second, vault.first)]
    good = await vault.bucket.read(name)
    for body in (good[:-20] + bytes([good[-20] ^ 1]) + good[-19:], good[:-1], await vault.bucket.read(other)):
        await replace_object(vault.bucket, name, body)
        assert name in (await recover_all(new, RECOVERY_KEY))[vault.second.id]
        assert await new_site.objects.get(name) is None
        assert not await new_site.objects.names(f"manifests/{vault.second.source_id}/{vault.second.id}")
    await vault.bucket.put(name, good)
    await vault.bucket.put(name, b"junk on top")
    assert set((await recover_all(new, RECOVERY_KEY)).values()) == {""}


async def test_a_plain_manifest_in_the_place_of_a_signed_one_needs_consent(vault, new_site, monkeypatch):
    """The sealed key, a given recovery key and this cluster's memory each show it. Without consent it is not even parsed."""
    new = await view_from(new_site, vault)
    await vault.lose("second")
    await replace_object(vault.bucket, f"manifests/{vault.second.source_id}/{vault.first.id}", None)
    await replace_object(vault.bucket, f"manifests/{vault.second.source_id}/{vault.second.id}", vault.forged_manifest())

    async def check_refused(view, *keys):
        with monkeypatch.context() as patch:
            patch.setattr(replica, "decode", pytest.fail)
            assert [each.state for each in (await surveyed(view, *keys)).found] == ["unsigned"]
            request = view.recover(vault.second, False if keys else None)
            assert "is not signed" in (await view.site.attempt(request)).error

    await check_refused(new)
    await replace_object(vault.bucket, await key_name(vault), None)
    await check_refused(new, RECOVERY_KEY)
    await check_refused(vault)
    await BackupEncryption(vault.store).remember_target(vault.place)
    await vault.sites.remove_link(RESERVED_ACCOUNT, CONTAINER, vault.place)
    await check_refused(vault)
    assert await recover_all(vault, allow_unsigned=True) == {vault.second.id: ""}


async def test_a_signed_manifest_wins_over_an_earlier_forgery(vault):
    name = f"manifests/{vault.second.source_id}/{vault.second.id}"
    good = await vault.bucket.read(name)
    await replace_object(vault.bucket, name, vault.forged_manifest())
    await vault.bucket.put(name, good)
    assert [each.key_id for each in (await surveyed(vault, allow_unsigned=True)).found] == [vault.manifest.key_id] * 2


async def test_a_recovered_key_signs_nothing_in_the_bucket_of_the_cluster_that_recovered_it(vault, new_site):
    """The site that made the key can write there. The cluster itself and a new one both want consent."""
    theirs = BackupKey("ab" * 8, b"v" * 32)
    await BackupEncryption(vault.store).add_recovered({theirs.id: theirs.value})
    await vault.replicate()
    record = replace(vault.second, id="forged", name="forged", created_s=vault.second.created_s + 1)
    empty = replace(vault.manifest.trees[0], branches={}, block_count=0)
    forged = encode(Manifest(record, (), {}, (empty,), theirs.id, 3), theirs)
    await vault.bucket.put(f"manifests/{record.source_id}/forged", forged)

    for view, keys in ((vault, ()), (await view_from(new_site, vault), (RECOVERY_KEY,))):
        assert [each.state for each in (await surveyed(view, *keys)).found] == ["complete", "complete", "unsigned"]
        accepted = await surveyed(view, *keys, allow_unsigned=True)
        assert [consent_for(each, True) for each in accepted.found] == [False, False, True]
        await accepted.keep_keys(accepted.found)
        assert [each.state for each in (await surveyed(view)).found] == ["complete", "complete", "unsigned"]
        for consent in (None, False):
            assert "is not signed" in (await view.site.attempt(view.recover(record, consent))).error
        assert set((await recover_all(view, allow_unsigned=True)).values()) == {""}
    await vault.replicate()
    assert [each.state for each in await compared(vault)] == ["complete"] * 3


async def test_a_lost_key_stays_the_clusters_own(vault, new_site):
    """A restored cluster gets it back with its site key, and seals it as before. A new key comes into force."""
    new = await view_from(new_site, vault)
    await new.store.keys.set_site_key(SITE_KEY, replaces=None)
    assert set((await recover_all(new)).values()) == {""}
    name = await key_name(vault)
    assert await new_site.objects.get(name) == await vault.bucket.read(name)
    assert (await new_site.objects.current_key()).id not in (PLAIN.id, vault.manifest.key_id)


async def test_an_accepted_forgery_replaces_no_object_of_an_encrypted_backup(vault):
    """Its tree names a branch that is here, and the bucket has a version of that under the public key."""
    record = replace(vault.second, id="forged", name="forged")
    forged = Manifest(record, (), {}, vault.manifest.trees, PLAIN.id, 3)
    branch = (await vault.names_of(vault.second))["branch"]
    await vault.bucket.put(branch, PLAIN.seal(branch, tree.encode_branch({})))
    await vault.bucket.put(f"manifests/{record.source_id}/forged", encode(forged))
    assert "belongs to another backup" in (await vault.site.attempt(vault.recover(record, True))).error
    await vault.site.do(backups.VerifyBackup("second", "demo"))


async def test_all_formats_recover_side_by_side(site, there, new_site):  # noqa: F811
    """They are locked at the target, and so is the key. The unsigned ones need consent once the bucket has a key."""
    vault, disks = Vault(site, there), {}
    await site.volume("data")
    await vault.connect()
    await vault.link()
    new = await view_from(new_site, vault)
    for format_ in (LISTS, TREES, ENCRYPTED):
        await vault.use(format_)
        disks[format_] = site.write("data", 0)
        backup = await site.backup(format_, volume="data", lock_s=3600)
        await vault.replicate()
        if format_ == LISTS:
            assert (await surveyed(new)).allow_unsigned is None
            assert await recover_all(new) == {backup.id: ""}
    for name in await contents(there):
        retention = (await there.get_object_retention(Key=name))["Retention"]
        assert retention["Mode"] == "COMPLIANCE"
    key_retention = (await there.get_object_retention(Key=await key_name(vault)))["Retention"]
    assert key_retention["RetainUntilDate"].timestamp() >= backup.locked_until_s
    assert [each.state for each in (await compared(vault, verify=True))] == ["complete"] * 3

    assert [each.state for each in (await surveyed(new, RECOVERY_KEY)).found] == ["complete", "unsigned", "unsigned"]
    assert set((await recover_all(new, RECOVERY_KEY, allow_unsigned=True)).values()) == {""}
    for cluster in (site, new_site):
        for name, disk in disks.items():
            await cluster.do(backups.RestoreNewVolume(name, "demo", f"of-{name}"))
            assert cluster.read(f"of-{name}") == disk


async def test_finish_restore_opens_a_key_that_is_newer_than_its_keyring(site, peer, new_site, tmp_path):  # noqa: F811
    """The restored keyring has only the site key. A dry run keeps no key, and the unsigned backups wait for consent."""
    vault = await Vault(site, peer).fill(TREES)
    await vault.use(ENCRYPTED)
    signed = await site.backup("signed", volume="data")
    await vault.replicate()
    new = await view_from(new_site, vault)
    await new.store.keys.set_site_key(SITE_KEY, replaces=None)
    await new.link(enabled=False)

    async def candidates(**options):
        run = Run(None, tmp_path, **options)
        found = await finish._replicas(run, new.sites, is_needed=True)
        return {each.record.name: each.allow_unsigned for each in found}, len(run.unread.get(new.place, ()))

    assert await candidates(dry_run=True) == ({"signed": False}, 2)
    assert "lacks the backup key" in (await new_site.attempt(new.recover(signed, False))).error
    assert await candidates(allow_unsigned=True) == ({"first": True, "second": True, "signed": False}, 0)
    await new_site.do(new.recover(signed, False))


@pytest.mark.parametrize("had_key", [False, True])
async def test_a_cluster_that_has_lost_a_later_key_takes_a_new_one(vault, new_site, tmp_path, capsys, had_key):
    """Its control data is from before `backup encrypt`, or from before `--new-key`. A repetition changes nothing."""
    new = await view_from(new_site, vault)
    await new.use(ENCRYPTED if had_key else TREES)
    await new.link(enabled=False)
    restored = await new_site.objects.current_key()

    async def key_after(**options):
        await backup_key.supersede_lost_keys(Run(None, tmp_path, **options), new.sites)
        return await new_site.objects.current_key()

    assert await key_after(dry_run=True) == restored
    key = await key_after()
    assert key.is_secret
    assert key.id not in (restored.id, vault.manifest.key_id)
    assert "Later backups are encrypted with a new key" in capsys.readouterr().out
    assert await key_after() == key


async def test_a_cluster_that_has_all_its_keys_keeps_the_one_in_force(vault, tmp_path):
    await backup_key.supersede_lost_keys(Run(None, tmp_path), vault.sites)
    assert (await vault.site.objects.current_key()).id == vault.manifest.key_id


async def test_trees_are_not_recovered_before_the_upgrade_is_finished(site, peer):  # noqa: F811
    vault = await Vault(site, peer).fill(TREES)
    await vault.lose("first", "second")
    await vault.use(LISTS)
    assert "upgrade finish" in (await site.attempt(vault.recover(vault.second))).error
    assert await site.objects.names("") == []


async def test_a_survey_reads_each_shared_object_once(vault):
    for number in range(10):
        await vault.site.backup(f"unchanged-{number}", volume="data")
    await vault.replicate()
    assert await vault.states() == ["complete"] * 12
    assert sorted(vault.fetched) == sorted(vault.page_names)
    vault.requests.clear()
    assert await vault.states(verify=True) == ["complete"] * 12
    assert sorted(vault.fetched) == await vault.site.objects.names("data/")


async def compared(vault, *, verify=False):
    source = await vault.store.settings(RESERVED_ACCOUNT, CONTAINER)
    _, found = await survey_both(vault.sites, source, vault.place, verify=verify)
    return found


async def test_compare_and_status_want_the_key_for_the_recovery_key_in_force(vault, new_site):
    """A new recovery key opens the earlier backups too, once its copy has arrived."""

    async def troubles():
        return {each.state for each in await compared(vault)}, [
            each.text for each in await backup_key_findings(vault.store)
        ]

    assert await troubles() == ({"complete"}, [])
    later = RecoveryKey(b"l" * 20)
    await vault.store.keys.set_site_key(later.site_key(b"t" * 16), replaces=SITE_KEY)
    lacking = ({"no key"}, [f"{vault.place} lacks a key that the recovery of its backups needs"])
    assert await troubles() == lacking
    await BackupEncryption(vault.store).store_copies()
    assert await troubles() == lacking
    await vault.replicate()
    assert await troubles() == ({"complete"}, [])
    assert set((await recover_all(await view_from(new_site, vault), later)).values()) == {""}


async def test_compare_and_status_want_a_recovery_key(site, peer):  # noqa: F811
    await BackupEncryption(site.objects._store).turn_on()
    vault = await Vault(site, peer).fill(TREES)
    assert {each.problem for each in await compared(vault)} == {
        "no recovery key opens it; run `ringstead key recovery create`"
    }
    assert [each.remedy for each in await backup_key_findings(vault.store)] == ["run `ringstead key recovery create`"]


@pytest.mark.parametrize("has_backups", [False, True])
async def test_replication_before_the_first_controller_keeps_the_default(site, peer, capsys, has_backups):  # noqa: F811
    """The command makes the recovery key that the default needs. With older backups it only says that they are plain."""
    vault = Vault(site, peer)
    await vault.connect()
    if has_backups:
        await site.objects.put("manifests/source/backup", b"")
    encryption = BackupEncryption(vault.store)
    assert await encryption.may_begin_unasked() is not has_backups
    await vault.link()
    await note_plain_backups(vault.store)
    assert "sent without encryption" in capsys.readouterr().err
    await vault.store.keys.set_site_key(SITE_KEY, replaces=None)
    async with trio.open_nursery() as nursery:
        await nursery.start(BackupDefault(Database(memory_engine(), in_threads=False), vault.store).run)
    assert await encryption.is_on() is not has_backups
    await note_plain_backups(vault.store)
    assert bool(capsys.readouterr().err) is has_backups

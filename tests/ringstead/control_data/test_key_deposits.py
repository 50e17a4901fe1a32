"""The cluster keys that are kept on the data disks. The store is real."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from proxy.store.encryption.recovery_key import RecoveryKey
from ringstead.control_data.key_deposits import RECORD, Deposit, deposit_keys, missing_ids, read_deposits
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.report import BackupReport, with_keys
from ringstead.errors import RingsteadError
from ringstead.settings.key_generations import Generation, Generations
from tests.proxy.store.records.site import site_of
from tests.ringstead.control_data.test_scheduled import LAST, LEDGER, NOW_S, SCHEDULE
from tests.support.rotating_keys import RotatingKeys

KEY = RecoveryKey(b"k" * 20)
SITE_KEY = KEY.site_key(b"s" * 16)
FIRST = RotatingKeys().generations


async def test_a_deposit_never_replaces_one_that_has_more() -> None:
    """A node that is behind changes nothing, and two rotations at once both stay."""
    keys = RotatingKeys()
    async with site_of() as site:
        store = await site.proxy()
        await store.keys.set_site_key(SITE_KEY, replaces=None)
        assert await deposit_keys(store, FIRST)
        assert await read_deposits(store) == []
        keys.stage()
        staged = keys.generations
        await deposit_keys(store, staged)
        keys.activate()
        keys.end_earlier()
        await deposit_keys(store, keys.generations)
        await deposit_keys(store, staged)
        (deposit,) = await read_deposits(store)
        assert deposit.added_to(FIRST, KEY) == keys.generations

        rival = FIRST.with_generation(Generation(2, b"r" * 32))
        await deposit_keys(store, rival)
        deposits = await read_deposits(store)
        assert [each.added_to(FIRST, KEY) for each in deposits] == [keys.generations, rival]
        assert missing_ids(deposits, keys.generations) == [rival.newest.id]
        await deposit_keys(store, rival.merged(keys.generations))
        assert len(await read_deposits(store)) == 1
        assert keys().present.hex().encode() not in (await store.records.read(RECORD)).data


async def test_each_recovery_key_keeps_its_deposit() -> None:
    """Without one, only the ids are noted. A replaced one gets no later generation."""
    keys, later_key = RotatingKeys(), RecoveryKey(b"l" * 20)
    keys.rotate()
    async with site_of() as site:
        store = await site.proxy()
        assert not await deposit_keys(store, keys.generations)
        (note,) = await read_deposits(store)
        assert (note.sealed, missing_ids([note], FIRST)) == ("", [keys.generations.present.id])
        await store.keys.set_site_key(SITE_KEY, replaces=None)
        await deposit_keys(store, keys.generations)
        await store.keys.set_site_key(later_key.site_key(b"s" * 16), replaces=SITE_KEY)
        keys.rotate()
        await deposit_keys(store, keys.generations)
        earlier, later = await read_deposits(store)
    assert earlier.added_to(FIRST, KEY).newest.number == 2
    assert later.added_to(FIRST, later_key) == keys.generations
    with pytest.raises(RingsteadError, match="another recovery key"):
        later.added_to(FIRST, KEY)


def test_the_keys_of_another_cluster_are_refused() -> None:
    """Two clusters may have one recovery key."""
    with pytest.raises(RingsteadError, match="another cluster"):
        Deposit.of(Generations.of_key(b"o" * 32), SITE_KEY).added_to(FIRST, KEY)


async def test_a_present_key_that_is_saved_nowhere_is_reported(tmp_path: Path) -> None:
    """A backup or a deposit ends that. Without a schedule it is only advice."""
    keys = RotatingKeys(file=(key_file := tmp_path / "cluster.key"))
    report = BackupReport.of(SCHEDULE, LEDGER, NOW_S)
    async with site_of() as site:
        store = await site.proxy()
        records = BackupRecords(store)
        keys.stage()
        assert await with_keys(report, records, key_file) == report
        keys.activate()
        await deposit_keys(store, keys.generations)
        (finding,) = (await with_keys(report, records, key_file)).findings
        assert "lacks the present cluster key" in finding.text
        unscheduled = await with_keys(BackupReport(), records, key_file)
        assert (unscheduled.findings, "lack the cluster key" in unscheduled.text) == ([], True)

        fresh = replace(report, last=replace(LAST, key_id=keys.generations.present.id))
        assert await with_keys(fresh, records, key_file) == fresh
        await store.keys.set_site_key(SITE_KEY, replaces=None)
        await deposit_keys(store, keys.generations)
        assert await with_keys(report, records, key_file) == report

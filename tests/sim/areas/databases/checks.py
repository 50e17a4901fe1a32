"""The invariants. They read the tables, the pool, the guests and the store directly."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.hypervisor import PowerState
from scheduler.managed_databases.guest_protocol import Phase
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from tests.sim.areas.databases.cloud import Cloud
from tests.sim.world import Violation
from tests.support.database_models import ModelGuest

DAY_S = 86400.0
RETENTION_DAYS = 1
_PARTS = " UNION ALL ".join(
    (
        *(f"SELECT id FROM {table}" for table in ("servers", "volumes", "floating_ips", "database_secrets")),
        "SELECT id FROM security_groups WHERE name != 'default'",
        "SELECT id FROM ports WHERE server_id NOT IN (SELECT id FROM routers)",
    )
)


@dataclass
class Known:
    """An instance that the database has or once had.

    seen_s         when its record appeared
    is_in_use      it has been active, so clients commit to it
    is_asked       a user has asked for its deletion; with `is_forced`, also at the price of its last log
    gone_s         when its volume left the pool
    """

    record: DatabaseRecord
    seen_s: float
    is_in_use: bool = False
    is_asked: bool = False
    is_forced: bool = False
    gone_s: float = 0.0
    has_bucket: bool = False


class Checks:
    def __init__(self, cloud: Cloud) -> None:
        self.cloud, self.known, self.present = cloud, dict[str, Known](), list[DatabaseRecord]()
        self.forgotten: set[str] = set()
        """The instances that a restored database has no record of, or one that is older than their parts."""
        self._rows: list[tuple] = []

    def values(self, query: str) -> list:
        return [row[0] for row in self.cloud.sql.execute(query)]

    def guest(self, record: DatabaseRecord) -> ModelGuest | None:
        """If its server runs."""
        runs = any(
            vm.server_id == record.server_id and vm.power is PowerState.RUNNING for vm in self.cloud.pool.vms.values()
        )
        return self.cloud.guests.get(record.volume_id) if runs else None

    def always(self) -> None:
        self._read()
        pool = self.cloud.pool
        reserved = {each for record in self.present for each in (record.id, *record.part_ids)}
        _none("no instance has these parts", {*self.values(_PARTS)} - reserved)
        disks, vms = [each.disk_id for each in pool.disks.values()], [each.server_id for each in pool.vms.values()]
        for known in self.known.values():
            record = known.record
            if disks.count(record.volume_id) > 1 or vms.count(record.server_id) > 1:
                raise Violation(f"{record.name} has a part twice")
            if not record.tested_id:
                self._check_volume(known, is_there=record.volume_id in disks)
                self._check_bucket(known)

    def _read(self) -> None:
        if (rows := self.cloud.sql.execute("SELECT * FROM database_instances").fetchall()) == self._rows:
            return
        self._rows, self.present = rows, self.cloud.database.records(DatabaseRecord)
        for record in self.present:
            known = self.known.setdefault(record.id, Known(record, self.cloud.now_s()))
            if known.record is record or _progress(record) != _progress(known.record):
                self.cloud.world.note(f"     {record.name}: {_progress(record)}")
            known.record = record
            if record.state is DatabaseState.ACTIVE and not known.is_in_use:
                known.is_in_use = True
                self._check_restored(record)

    def _check_restored(self, record: DatabaseRecord) -> None:
        if record.source.repository_id:
            old = self.cloud.guests[self.known[record.source.repository_id].record.volume_id].data.rows
            until_s = record.source.moment_s or self.known[record.id].seen_s
            rows = self.cloud.guests[record.volume_id].data.rows
            _none(f"{record.name} lacks the rows", {row for row in old if row[0] < until_s} - {*rows})

    def _check_volume(self, known: Known, *, is_there: bool) -> None:
        record = known.record
        guest = self.cloud.guests.get(record.volume_id)
        if guest is None or guest.data is None:
            return
        if is_there and known.gone_s and record.id not in self.forgotten:  # or a restore has undone its deletion
            raise Violation(f"the volume of {record.name} was created again")
        if is_there or known.gone_s:
            return
        known.gone_s = self.cloud.now_s()
        if not known.is_asked:
            raise Violation(f"the volume of {record.name} had data, and nobody asked for its deletion")
        bucket = self.cloud.store.buckets.get(bucket_of(record.id))
        archived = bucket.moments[-1][1].rows if bucket and bucket.moments else []
        if known.is_in_use and not known.is_forced:
            _none(f"{record.name} was deleted without archiving", {*guest.data.rows} - {*archived})

    def _check_bucket(self, known: Known) -> None:
        had_bucket, known.has_bucket = known.has_bucket, bucket_of(known.record.id) in self.cloud.store.buckets
        has_ended = known.is_asked and self.cloud.now_s() >= known.gone_s + RETENTION_DAYS * DAY_S
        if had_bucket and not known.has_bucket and not has_ended:
            raise Violation(f"the backups of {known.record.name} were purged too early")

    def work(self) -> list[str]:
        """What has not ended yet."""
        self.always()
        found = self.values("SELECT kind || ' ' || error FROM tasks WHERE state = 'open'")
        for record in self.present:
            if record.state is not DatabaseState.ERROR and record.applied_generation != record.generation:
                found.append(f"{record.name}: {_progress(record)}")
        return found

    def unsettled(self) -> list[str]:
        """`work`, and whatever else differs from what users have asked for."""
        found = self.work()
        for record in self.present:
            if record.state is DatabaseState.ACTIVE and record.id not in self.forgotten:
                found += [f"{record.name}: {each}" for each, holds in self._wishes(record).items() if not holds]
        owners = {each.id for each in self.present} | self.forgotten
        return found + [
            f"{self.known[each].record.name} has left its key" for each in self.cloud.store.keys if each not in owners
        ]

    def _wishes(self, record: DatabaseRecord) -> dict[str, object]:
        guest = self.guest(record)
        if guest is None or guest.phase is not Phase.RUNNING:
            return {"it runs": False}
        server = f"id = '{record.server_id}' AND flavor = '{record.flavor}' AND image_id = '{record.image_id}'"
        volume = f"id = '{record.volume_id}' AND size_bytes = {record.size_bytes}"
        backups = f"instance_id = '{record.id}' AND state = 'building'"
        return {
            "its server is as recorded": self.values(f"SELECT 1 FROM servers WHERE {server}"),
            "its volume is as recorded": self.values(f"SELECT 1 FROM volumes WHERE {volume}"),
            "its floating IP is as recorded": bool(record.public_network_id)
            == (record.floating_id in self.values("SELECT id FROM floating_ips")),
            "its guest may not create data": guest.config["source"] is None,
            "its key reaches only its bucket": self.cloud.store.keys.get(record.id) == (bucket_of(record.id), None),
            "its backups have ended": not self.values(f"SELECT 1 FROM database_backups WHERE {backups}"),
            "its test has ended": record.test_asked_s <= record.last_test.at_s,
        }

    def leftovers(self) -> list[str]:
        """After every instance was deleted, and every retention has ended."""
        found, pool = self.unsettled(), self.cloud.pool
        in_pool = {*(each.server_id for each in pool.vms.values()), *(each.disk_id for each in pool.disks.values())}
        for key, known in self.known.items():
            if key not in self.forgotten and (known.has_bucket or in_pool & {*known.record.part_ids}):
                found.append(f"{known.record.name} has left its bucket, VM or disk")
        named = "SELECT name FROM database_repositories UNION ALL SELECT name FROM database_backups"
        return found + self.values(f"{named} UNION ALL SELECT name FROM database_instances")


def _progress(record: DatabaseRecord) -> str:
    return ", ".join(filter(None, (record.state.value, record.stage, record.fault, record.has_data and "has data")))


def _none(what: str, found: set) -> None:
    if found:
        raise Violation(f"{what}: {sorted(found)}")

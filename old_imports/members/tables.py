"""The tables that stood beside their records in release 0.2."""

from scheduler.records import store
from scheduler.records.compute import first_boot
from scheduler.records.infrastructure import aggregates
from scheduler.records.network import networks
from scheduler.records.volume import backups, volume_types

AGGREGATES = store.TABLES[aggregates.AggregateRecord]
SCHEDULES = store.TABLES[backups.ScheduleRecord]
KEY_PAIRS = store.TABLES[first_boot.KeyPairRecord]
VOLUME_TYPES = store.TABLES[volume_types.VolumeTypeRecord]
TABLES = {record: table for record, table in store.TABLES.items() if record.__module__ == networks.__name__}
NOUNS = {record: store.NOUNS[record] for record in TABLES}

"""The tables of the scheduler's records. The claims' tables stand beside their own code, in the same metadata.

Text for enums and JSON for small collections: a row can be read by an operator with any SQL shell, and both databases agree.
There are no foreign keys between servers, volumes and tasks: what each refers to may be deleted first, in an order that the
lifecycle decides, and the reconciler, not a constraint, says what no longer fits together.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Column, Index, LargeBinary, String, Table

from scheduler.records.kinds import KINDS
from scheduler.records.mapping.columns import derive_table
from scheduler.sql.metadata import METADATA

TABLES: Final[Mapping[type[Any], Table]] = {
    kind.record: derive_table(kind.record, kind.stored, METADATA) for kind in KINDS if kind.stored
}
POOL_SECRETS = Table(
    "pool_secrets",
    METADATA,
    Column("pool_id", String(64), primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
)
"""It has no record, so that no secret is in one."""

# Short names for handwritten queries.
BACKUPS = METADATA.tables["backups"]
BACKUP_USAGE = METADATA.tables["backup_usage"]
CONSOLE_TOKENS = METADATA.tables["console_tokens"]
FIRST_BOOTS = METADATA.tables["first_boots"]
FLAVORS = METADATA.tables["flavors"]
GROUPS = METADATA.tables["server_groups"]
HOSTS = METADATA.tables["hosts"]
IMAGES = METADATA.tables["images"]
POOLS = METADATA.tables["pools"]
REPORTED_ZONES = METADATA.tables["reported_zones"]
SERVERS = METADATA.tables["servers"]
SNAPSHOTS = METADATA.tables["snapshots"]
SRS = METADATA.tables["srs"]
TASKS = METADATA.tables["tasks"]
VOLUMES = METADATA.tables["volumes"]

Index("ix_tasks_state_not_before", TASKS.c.state, TASKS.c.not_before_s)
Index("ix_tasks_subject_state", TASKS.c.subject, TASKS.c.state)
Index("ix_backups_state_source_created", BACKUPS.c.state, BACKUPS.c.source_id, BACKUPS.c.created_s)
Index("ix_backups_tested", BACKUPS.c.tested_s)

_LIST_KEYS: Final = {
    "addresses": ("address",),
    "floating_ips": ("project", "name project"),
    "networks": ("name project", "display_name project name id", "shared", "external"),
    "ports": ("project", "name project", "device_id"),
    "qos_policies": ("project", "name project", "shared"),
    "routers": ("name project", "display_name project name id", "network_id"),
    "security_groups": ("name project", "display_name project name id"),
    "subnet_pools": ("project", "name project", "shared"),
    "subnets": ("name project", "display_name project name id", "cidr", "subnet_pool_id"),
}
"""Further indexes, for `scheduler.service.network.lists`. Without `name id`, SQLite prefers an index in that order."""
for _name, _keys in _LIST_KEYS.items():
    for _columns in map(str.split, _keys):
        Index(f"ix_{_name}_{'_'.join(_columns)}", *METADATA.tables[_name].c[tuple(_columns)])

TASK_ACTION = TASKS.c.data["action"].as_string()
"""The name of a `power` task's action, for queries that do not read whole tasks."""
TASK_CLONE_OF = TASKS.c.data["clone_of"].as_string()
TASK_BACKUP = TASKS.c.data["backup"].as_string()
"""The id of the backup that a task reads or writes."""
TASK_ROUTINE = TASKS.c.data["routine"].as_boolean()
"""True for the tasks of frequent schedules, and NULL for others."""
TASK_IS_PLANNED = TASKS.c.data["is_planned"].as_boolean()
"""True for the tasks that the backup planner has started, and NULL for others."""
TASK_SERVERS = (TASKS.c.data["server"].as_string(), TASKS.c.data["from_server"].as_string())
"""Where the task of a volume has the id of its server."""
TASK_SNAPSHOT = TASKS.c.data["snapshot"].as_string()
"""The id of the snapshot that a task makes or uses."""

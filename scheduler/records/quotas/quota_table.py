"""Every quota of a project in the cloud. Commands and the console take their options and rows from here.

A counted quota limits the number of a project's records of one kind. It is declared with that kind, and
`scheduler.transactions.quotas`
checks it. A claimed quota limits a sum of the project's claims, and is checked in the claim's transaction.

Rejected: storing all limits in one database table. Controllers of earlier releases could not read them.
"""

from typing import Final

from scheduler.records.kinds import KINDS
from scheduler.records.mapping.declaration import Quota

CLAIMED: Final = (
    Quota("servers", help="Servers; -1 is no limit, or the default where there is one."),
    Quota("vcpus", label="vCPUs", help="vCPUs of all servers."),
    Quota("memory_mib", label="memory", unit_bytes=1 << 20, help="Memory of all servers, such as 64G."),
    Quota("volumes"),
    Quota("disk_bytes", label="disk", unit_bytes=1, help="Disks and volumes together, such as 2T."),
)
_FIRST: Final = (
    *("networks", "subnets", "ports", "routers", "floating_ips"),
    *("security_groups", "rules", "load_balancers", "subnet_pools"),
)
"""These keep their released order in output. A new quota needs no entry."""
_DECLARED: Final = {kind.quota.name: kind.quota for kind in KINDS if kind.quota}
COUNTED: Final = {name: _DECLARED[name] for name in _FIRST} | _DECLARED
RECORD_BYTES: Final = Quota(
    "record_bytes",
    256 << 20,
    unit_bytes=1,
    label="records",
    help="Size of the project's records in the controller's database, such as 1G.",
)
"""`scheduler.transactions.size_guard` checks it. The default holds 5,000 servers with 16 KiB of user data each."""
BACKUP_BYTES: Final = Quota(
    "backup_bytes",
    unit_bytes=1,
    label="backups",
    help="What the backups of servers and volumes take in the object store, such as 5T.",
)
"""`scheduler.lifecycle.backups.usage` checks it."""
OF_RECORDS: Final = COUNTED | {RECORD_BYTES.name: RECORD_BYTES, BACKUP_BYTES.name: BACKUP_BYTES}
"""The quotas that `SetNetworkQuota` sets."""
QUOTAS: Final = (*CLAIMED, *OF_RECORDS.values())

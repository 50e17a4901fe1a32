"""Which commands change a cluster, and so go into the audit log.

The usual verbs mean the same in every group. All other commands are listed by their full name.

Invariant: a command that is not classed here is recorded, and fails tests/ringstead/commands/test_audit.py.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

_READING_VERBS: Final = frozenset({"list", "plan", "show", "stats", "status"})
_CHANGING_VERBS: Final = frozenset(
    {"add", "attach", "create", "delete", "detach", "disable", "enable", "remove", "set"}
)
"""Also as the first part of a name, as in `add-member`."""
_WITHOUT_CLUSTER: Final = frozenset(
    {"bench", "completion", "config", "fsck", "promote-copy", "ring", "serve", "up", "version", "xensim"}
)
"""These run services or work on local files, with all their subcommands. `rebalance start` applies a changed ring."""

READING: Final = frozenset({
    "alarm history", "notify alerts test", "stack events", "database certificate", "database log", "database settings",
    "network trace", "node agent", "node may-stop", "node run", "node run-network", "notify test", "rebalance",
    "rebalance watch", "server log", "server place", "server ssh", "task wait", "usage", "volume storage", "zone lose",
    "machine log", "key recovery check", "key cluster secrets",
})  # fmt: skip
CHANGING: Final = frozenset({
    "backup recover", "backup restore", "backup scan", "backup verify", "controller promote", "device accept-loss",
    "server import", "controller failover", "device fence", "device replace",
    "device release", "floating-ip forward", "floating-ip unforward", "host evacuate", "host fence", "host rebalance",
    "image demo", "image pull", "import finish", "import iam", "import s3", "import swift", "key master rotate",
    "key restore", "key rotate", "network extend", "node apply", "node drain", "node init", "node join", "node leave",
    "node replace", "node replace-disk", "node restart", "node start", "node stop", "notify skip", "rebalance grow",
    "rebalance pause", "rebalance resume", "rebalance start", "rebalance throttle", "remote allow", "remote deny",
    "restore", "security-group allow", "security-group revoke", "server adopt", "server disown", "server eject",
    "server migrate", "server pause", "server reboot", "server rebuild", "server rename", "server rescue",
    "server resize", "server resume", "server revert", "server snapshot", "server start", "server stop",
    "server suspend", "server unrescue", "storage-policy default", "task drop", "task run", "upgrade finish",
    "upgrade rollback", "user reset-second-factor", "volume adopt", "volume extend", "volume move", "volume snapshot",
    "volume ring recover", "volume ring repair", "volume ring scrub", "zone drain", "zone rehearse", "server clone",
    "volume ring encrypt",
    "node maintenance off", "node maintenance on", "volume storage replace", "server update-secure-boot",
    "server hardware", "server insert", "stack apply", "stack cancel", "stack check", "stack resume", "stack suspend",
    "node restore", "finish-restore", "database image", "database import", "database purge", "database recover",
    "database resize", "database restart", "database restore", "database test", "database upgrade",
    "database user grant", "database user password", "database user rename", "database user revoke",
    "machine abort", "machine approve", "machine deploy", "machine inspect", "machine join", "machine undeploy",
    "machine check", "machine image", "machine netboot off", "machine netboot on",
    "backup control resume", "backup control run", "backup encrypt", "backup files-image",
    "key cluster expire", "key cluster finish", "key cluster rotate", "node admit", "node revoke",
    # These hand out keys or access.
    "backup cluster", "database export", "key backup", "node token", "server console",
    "backup files", "backup get",
})  # fmt: skip
ON_THIS_NODE: Final = ("node ", "machine image", "machine netboot ", "key cluster rotate", "key cluster finish")
"""How the commands begin that take no `--data`, because they are about this machine's node."""
READING_WITH_ONLY: Final[Mapping[str, tuple[str, ...]]] = {
    "backup compare": ("target", "verify", "objects"),
    "backup replicate": ("wait",),
    "bucket compare": ("name", "target", "project", "deep"),
    "bucket convert": ("name", "project", "wait"),
    "bucket default-cors": (),
    "bucket quota": ("name", "project"),
    "bucket replicate": ("name", "project", "wait"),
    "bucket storage-policy": ("name", "project"),
    "daemon": ("name",),
    "key encrypt-all": (),
    "database replicate": ("project", "wait"),
    "machine boot-device": ("name",),
    "machine power": ("name",),
    "network node-ports": (),
    "pool check": ("name", "report"),
    "quota": ("project",),
    "reconcile": (),
    "user openrc": ("name", "project", "clouds_yaml", "url"),
    "volume storage default": (),
}
"""Commands that both show and change. Any parameter but these makes them a change."""


def is_change(command: str, given: Collection[str]) -> bool | None:
    """Whether `command` changes a cluster when it is given these parameters. None: it is not classed."""
    words = command.split()
    if command in READING_WITH_ONLY:
        return not set(given) <= set(READING_WITH_ONLY[command])
    if command in READING or words[0] in _WITHOUT_CLUSTER or words[-1] in _READING_VERBS:
        return False
    if command in CHANGING or any(word.partition("-")[0] in _CHANGING_VERBS for word in words[1:]):
        return "dry_run" not in given
    return None

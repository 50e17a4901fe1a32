"""The offer of a backup for a server that has a disk on a dead host."""

from __future__ import annotations

from ringstead.api.console.frame.view import Button, Code, Notice, Time
from scheduler.lifecycle.servers.recovery import Recovery


def recovery_notice(title: str, project: str, recovery: Recovery) -> Notice:
    """The notice for the pages of the server and of the hosts."""
    if not recovery.backup_id:
        return Notice(
            title, "bad", ["The server has a disk on the dead host, and it has no backup. It returns with that host."]
        )
    said = ("The server has a disk on the dead host. Its newest backup is from", Time(recovery.created_s))
    restore = Button("/backups/new-server", {"name": recovery.backup_id, "project": project}, primary=True)
    return Notice(title, "bad", [said, Code(recovery.command, copy=True)], [restore])

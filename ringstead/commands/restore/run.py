"""What the stages of `ringstead finish-restore` share: the cluster, the operator's answers, and the work that is left."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.model import StoreError
from ringstead.commands.progress import Progress
from ringstead.control_data.archive import Backup
from ringstead.errors import ClusterDown, UsageError
from ringstead_common.trio_waiting import polls

if TYPE_CHECKING:
    from scheduler.backups.replica import Found

POLL_S: Final = 1.0
SEE_STATUS: Final = "see `ringstead status`"


class DryRunEnds(Exception):
    """A dry run has reached a change that all later stages depend on."""


@dataclass
class Run:
    """One run of the command. `wait_s` is how long each stage waits for the cluster."""

    backup: Backup
    data: Path
    config: Path | None = None
    yes: bool = False
    dry_run: bool = False
    wait_s: float = 0.0
    left: list[str] = field(default_factory=list)
    """What the operator still has to do."""
    unlisted: list[str] = field(default_factory=list)
    """The buckets with replicated backups that do not answer."""
    unread: dict[str, list[Found]] = field(default_factory=dict)
    """The replicated backups that are unsigned or lack their key, by bucket."""
    recovery_keys: list[RecoveryKey] = field(default_factory=list)
    """Those that the operator has given."""
    allow_unsigned: bool = False

    def agrees(self, question: str) -> bool:
        """Ask the operator. A dry run agrees to nothing. Raises UsageError where nobody can be asked."""
        if self.dry_run or self.yes:
            return not self.dry_run
        if not sys.stdin.isatty():
            raise UsageError(f"add --yes to answer this: {question}")
        return click.confirm(question)

    def require(self, question: str) -> None:
        """Go on only with the operator's consent. Raises DryRunEnds, UsageError and click.Abort."""
        if not self.agrees(question):
            raise DryRunEnds(question) if self.dry_run else click.Abort()

    async def wait(self, obstacle: Callable[[], Awaitable[str]], remedy: str) -> None:
        """Wait until `obstacle` returns no text, and show that meanwhile. Raises ClusterDown after `wait_s`."""
        with Progress() as progress:
            async for _ in polls(self.wait_s, POLL_S):
                try:
                    text = await obstacle()
                except (StoreError, ClusterDown) as error:
                    text = str(error).partition(";")[0] or "the store does not answer"
                if not text:
                    return
                if self.wait_s:
                    progress.show(f"Waiting: {text}")
        raise ClusterDown(f"{text}; {remedy}, and run this again")

"""Options that mean the same to every kind of import."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

import click

dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Only show what the source holds, and what cannot be imported."
)
latest_only_option = click.option("--latest-only", is_flag=True, help="Copy only the newest version of each object.")
delete_option = click.option("--delete", is_flag=True, help="Delete copies whose source was deleted since.")
overwrite_option = click.option(
    "--overwrite", is_flag=True, help="Replace objects and settings that differ and were not written by the import."
)
parallel_option = click.option(
    "--parallel", type=click.IntRange(1, 256), default=16, show_default=True, help="Concurrent transfers."
)
limit_option = click.option("--limit", metavar="RATE", help="Bandwidth limit, such as 50MB/s.")
ca_option = click.option(
    "--ca",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Certificates (PEM) that servers are verified with, instead of the public ones.",
)
state_option = click.option(
    "--state",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="File that records what was copied.  [a file for each pair of servers in ~/.local/state/ringstead]",
)


def state_file(source_url: str, target_url: str) -> Path:
    """Return the file in which the import between these two servers keeps its notes."""
    home = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    name = hashlib.sha256(f"{source_url} {target_url}".encode()).hexdigest()[:16]
    return home / "ringstead" / f"import-{name}.db"

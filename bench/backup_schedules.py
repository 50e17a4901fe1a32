"""What schedules of one minute cost the controller, and whether every server gets every minute.

    python -m bench.backup_schedules [--servers 300] [--hosts 20] [--minutes 35] [--backup-seconds 5] [--xcp-ng]

The planner, the executor, the requests and a SQLite database in memory are real, and run on a virtual clock. The tasks are
models that take time and move no data (`tests.scheduler.backups.fleet`). Each server begins with the 114 backups that its
retention keeps, and with a test restore that is due. Ten further servers are new, and their first backups take ten minutes.
The exit code is 1 if a backup is skipped.
"""

from __future__ import annotations

import argparse
import logging
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog
import trio
from trio.testing import MockClock

from bench.measure import say
from scheduler.backups.policy import DAY_S
from scheduler.lifecycle.health.facts import backup_problems, read_facts
from scheduler.records import store
from scheduler.records.quotas import project_bytes
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord, SourceKind
from scheduler.requests.backups import ListBackups, ListBackupSources, ShowProtection
from tests.scheduler.backups.fleet import Fleet

NEW_COUNT: Final = 10
FIRST_BACKUP_S: Final = 600.0
SCHEDULE: Final = ScheduleRecord(
    "often", "often", "demo", tags=("all",), every_s=60, keep_last=60, keep_hourly=24, keep_daily=30
)
_AGES_S: Final = (*range(60, 3660, 60), *range(7200, 26 * 3600, 3600), *range(2 * DAY_S, 32 * DAY_S, DAY_S))


def fill(fleet: Fleet, servers: list[str]) -> None:
    """Record the schedule, and the earlier backups of these servers."""
    with fleet.world.engine.begin() as connection:
        store.add(connection, SCHEDULE)
        for server in servers:
            for age_s in _AGES_S:
                name, made_s = f"{server}-{age_s}", fleet.start_s - age_s
                kind, state = SourceKind.SERVER, BackupState.AVAILABLE
                store.add(
                    connection, BackupRecord(name, name, "demo", kind, server, server, state, made_s, SCHEDULE.id)
                )


async def cpu_ms(work: Callable[[], Awaitable[object]]) -> str:
    """Run it once, and return its CPU time as text."""
    began_s = time.process_time()
    await work()
    return f"{1000 * (time.process_time() - began_s):,.0f} ms"


async def measure(arguments: argparse.Namespace) -> int:
    """Run the schedule and print the figures. Return how many backups were skipped."""
    old = [f"s{number}" for number in range(arguments.servers)]
    fleet = Fleet(arguments.servers + NEW_COUNT, arguments.hosts, is_libvirt=not arguments.xcp_ng)
    fleet.backup_s = lambda server, is_first: (
        FIRST_BACKUP_S if is_first and int(server[1:]) >= arguments.servers else arguments.backup_seconds
    )
    fill(fleet, old)

    async def health() -> None:
        await backup_problems(fleet.tools, await read_facts(fleet.tools, fleet.controller.servers))

    began_s = time.process_time()
    async with fleet.running():
        await trio.sleep(60 * arguments.minutes - 0.5)
        used_s = time.process_time() - began_s
    wanted_count = len(old) * arguments.minutes
    runs = [run for run in fleet.of_kind("backup") if int(run.server[1:]) < arguments.servers]
    skipped_count = wanted_count - len({(run.server, run.start_s // 60) for run in runs})
    with fleet.world.engine.begin() as connection:
        records_mib = project_bytes.used_bytes(connection, "demo") / (1 << 20)
        backup_count = store.count_of(connection, BackupRecord)
    await health()  # its first call builds the statements
    figures = {
        "backups skipped": f"{skipped_count:,} of {wanted_count:,}",
        "latest start in its minute": f"{max(run.start_s % 60 for run in runs):.0f} s",
        "test restores and prunes": f"{len(fleet.of_kind('test')):,} and {len(fleet.of_kind('prune')):,}",
        "CPU time of planner, executor and database": f"{used_s / arguments.minutes:.1f} s a minute",
        "records at the end": f"{backup_count:,} backups, {len(fleet.tasks()):,} tasks, {records_mib:.0f} MiB",
        "the facts of `status`": await cpu_ms(health),
        "`backup status`": await cpu_ms(lambda: fleet.ask(ShowProtection())),
        "`backup list`": await cpu_ms(lambda: fleet.ask(ListBackupSources())),
        "`backup list SERVER`": await cpu_ms(lambda: fleet.ask(ListBackups(source="s0"))),
    }
    for title, figure in figures.items():
        say(f"{title:<44}{figure}")
    return skipped_count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--servers", type=int, default=300)
    parser.add_argument("--hosts", type=int, default=20)
    parser.add_argument("--minutes", type=int, default=35)
    parser.add_argument("--backup-seconds", type=float, default=5.0, help="how long a later backup takes")
    parser.add_argument("--xcp-ng", action="store_true", help="all data passes through the controller")
    arguments = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    return int(trio.run(measure, arguments, clock=MockClock(autojump_threshold=0)) > 0)


if __name__ == "__main__":
    sys.exit(main())

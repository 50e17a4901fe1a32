"""Creating, restoring and loading a managed PostgreSQL, beside the same work by hand.

    python -m bench.databases [--rounds 3] [--seconds 70] [--storage ring] [--folder DIR] [--only-import]

Needs root, pgbench, `build/postgresql.qcow2`, and the packages of `ringstead up --hypervisor libvirt`. Exits with 1 if a
target is missed.

By hand, the same image boots with the same flavor and storage, and the guest agent runs each command. Its volume exists
beforehand, and it gets no certificate, user or repository. Only database guests reach the store. So for restores and
pgbench, the hand-made guest is a second instance whose daemon is stopped, and whose PostgreSQL is made anew by hand with
the same settings. While one guest is measured, the other is paused. A run of pgbench spans a minute, so that it includes
an archived segment and a restorable moment.

An import is compared with `pg_restore --create` of the same file into the same instance, in turns. Each follows a backup.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import re
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import libvirt
import libvirt_qemu

from bench.endings import unwind_on_signals
from bench.measure import say
from bench.systems.base import SystemFailed, await_lines, wait_s
from bench.systems.ringstead import Ringstead
from ringstead.one_machine.hosts.entering import noted_pid
from ringstead.one_machine.hosts.folder import HostsFolder
from scheduler.drivers.capabilities import GUEST_PROGRAM

TIME_RATIO_MAX: Final = 1.3
RATE_RATIO_MIN: Final = 0.9
IMPORT_RATIO_MIN: Final = 0.8
APPLICATION: Final = """
    CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE EXTENSION pgstattuple; SET ROLE app;
    CREATE TABLE orders (n serial PRIMARY KEY, customer citext, placed timestamptz, total numeric(10, 2), note text);
    INSERT INTO orders (customer, placed, total, note)
        SELECT 'Customer ' || n % 1000, now() - n * interval '1 min', n % 9999 / 7.0, md5(n::text)
        FROM generate_series(1, 100000) AS n;
    CREATE INDEX ON orders (customer); CREATE INDEX ON orders (placed); GRANT SELECT ON orders TO report"""
IMPORTS: Final = {
    "an application's 100,000 rows": ("psql", "-c", APPLICATION),
    "pgbench's 100,000 rows": ("pgbench", "-iq", "--foreign-keys", "-s1"),
    "pgbench's 500,000 rows": ("pgbench", "-iq", "--foreign-keys", "-s5"),
}
"""The command that fills each database."""
SCALE, CLIENTS = 5, 4
POLL_S: Final = 0.25
WAIT_S_MAX: Final = 900.0
IMAGE: Final = Path(__file__).parents[1] / "build/postgresql.qcow2"
OUTSIDE: Final = "--subnet 10.231.0.0/16 --range 10.231.128.1-10.231.255.254"
SET_UP: Final = (
    f"database image --file {IMAGE} --version 15.0",
    "flavor create db --memory 1G --vcpus 1 --disk 1G",
    f"network create outside --pool-network br0 --external --protection none {OUTSIDE}",
    "network create lan --overlay --subnet 10.0.0.0/24",
    "router create gateway --external outside --subnet lan",
)
PROLOGUE: Final = """cd /; PATH=$(echo /usr/lib/postgresql/*/bin):/usr/sbin:/usr/bin; PGDATA=/volume/hand/data
export PATH PGDATA PGHOST=/tmp
pg() { /usr/sbin/setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
rest() { pg pgbackrest --config=/volume/hand/rest.conf --stanza=db "$@"; }
start() { pg pg_ctl -s -w -t 900 -l /volume/hand/log start </dev/null >/dev/null 2>&1; }
"""
INITDB: Final = """mkdir /volume/hand; chown postgres /volume/hand
pg initdb -k -A trust -E UTF8 --locale=C.UTF-8 >/dev/null"""
FORMAT: Final = """disk=/dev/disk/by-id/virtio-{0}; mkfs.ext4 -q -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 $disk
mount -t ext4 -o noatime,noinit_itable $disk /volume; chmod 755 /volume"""
END_AGENT: Final = "(sleep 3; killall qemu-ga) </dev/null >/dev/null 2>&1 &"
"""The controller's questions must cost the hand-made guest nothing."""
TAKE_OVER: Final = f"""rm {GUEST_PROGRAM}
kill -STOP $(cat /run/ringstead.pid); kill -INT $(head -1 /volume/engine/data/postmaster.pid)
while [ -e /volume/engine/data/postmaster.pid ]; do sleep 1; done
{INITDB}
sed 's,^repo1-path=.*,&/hand,; s,^pg1-path=.*,pg1-path='$PGDATA',; s,^pg1-socket-path=.*,pg1-socket-path=/tmp,' \\
    /run/ringstead/own.conf | pg tee /volume/hand/rest.conf >/dev/null
cat /run/ringstead/postgresql.conf - >>$PGDATA/postgresql.conf <<END
listen_addresses = '*'
unix_socket_directories = '/tmp'
jit = off
ssl = on
ssl_cert_file = '/run/ringstead/server.crt'
ssl_key_file = '/run/ringstead/server.key'
archive_mode = on
archive_timeout = 60
archive_command = 'pgbackrest --config=/volume/hand/rest.conf --stanza=db archive-push %p'
END
echo 'hostssl all all all scram-sha-256' >>$PGDATA/pg_hba.conf
start; rest stanza-create
pg psql -qc "CREATE USER hand PASSWORD 'hand'" -c 'CREATE DATABASE hand OWNER hand'
"""
RESTORE: Final = """rest restore --type=time --target='{0}' --target-action=promote --target-timeline=current; start
until [ $(pg psql -Atc 'SELECT pg_is_in_recovery()') = f ]; do sleep 0.5; done"""


class Bench:
    """A running cluster with three hosts."""

    def __init__(self, system: Ringstead, storage: str) -> None:
        self._data, self._hosts, self._storage = system.data, HostsFolder(system.data), storage
        self._options = f"--flavor db --size 2G --network lan --storage {storage} --allow 10.231.0.0/16 --public"
        self.figures: dict[str, list[float]] = defaultdict(list)

    def ringstead(self, line: str) -> Any:
        """What `ringstead LINE --json` prints."""
        words = (*shlex.split(line), "--json", "--data", str(self._data))
        return json.loads(_run(sys.executable, "-m", "ringstead", *words) or "null")

    def domain(self, server: str) -> Any:
        shown = self.ringstead(f"server show {server}")
        socket = self._hosts.host(int(shown["host"].removeprefix("host-"))) / "system/run/libvirt/libvirt-sock"
        return libvirt.open(f"qemu+unix:///system?socket={socket}").lookupByName(f"ringstead-{shown['id']}")

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        began_s = time.monotonic()
        yield
        self.figures[name].append(time.monotonic() - began_s)
        say(f"{name}: {self.figures[name][-1]:.1f} s")

    def create(self, number: int) -> None:
        """Once each way."""
        made = self.ringstead(f"volume create hand{number} --size 2G --storage {self._storage} --wait")
        server = f"hand{number} --flavor db --image postgresql-15.0 --network lan --storage {self._storage}"
        with self.timed("boot and initdb by hand"):
            self.ringstead(f"server create {server} --volume hand{number} --wait")
            _shell(self.domain(f"hand{number}"), f"{FORMAT.format(made['volume']['id'][:20])}\n{INITDB}")
        self.ringstead(f"server delete hand{number} --wait")
        with self.timed("database create"):
            self.ringstead(f"database create new{number} {self._options} --wait")
        self.ringstead(f"database delete new{number} --force --wait")

    def instance(self, name: str) -> tuple[Any, Callable[..., str]]:
        """A new one with its first backup: its domain, and a function that runs a client program against it."""
        made = self.ringstead(f"database create {name} {self._options} --wait")
        _until(lambda: self.ringstead(f"database show {name}")["repository"]["latest_s"], 5)
        password = "hand" if name == "hand" else made["login"]["password"]
        url = f"host={made['public_address']} user={name} dbname={name} password={password} sslmode=require"
        enter = ("nsenter", f"--target={noted_pid(self._hosts.switch)}", "--net")
        return self.domain(made["record"]["server_id"]), lambda *words: _run(*enter, *words, url)

    def import_dumps(self, rounds: int, folder: Path) -> None:
        """Load each of IMPORTS with the command, and by hand as the superuser."""
        made = self.ringstead(f"database create moved {self._options} --empty --wait")
        password = self.ringstead("database root enable moved")["password"]
        server = f"host={made['public_address']} user=postgres password={password} sslmode=require dbname="
        enter = ("nsenter", f"--target={noted_pid(self._hosts.switch)}", "--net")
        dump = str(folder / "store.dump")
        _run(*enter, "psql", f"{server}postgres", "-c", "CREATE ROLE app LOGIN; CREATE ROLE report LOGIN")
        for name, fill in IMPORTS.items():
            creation = "CREATE DATABASE store OWNER app TEMPLATE template0 LOCALE 'en_US.UTF-8'"
            _run(*enter, "psql", f"{server}postgres", "-c", creation)
            _run(*enter, *fill, f"{server}store")
            _run(*enter, "pg_dump", "--format=custom", f"--file={dump}", f"{server}store")
            for _ in range(rounds):
                self._drop_and_archive()
                with self.timed(f"database import of {name}"):
                    self.ringstead(f"database import moved {dump}")
                self._drop_and_archive()
                with self.timed(f"pg_restore of {name} by hand"):
                    _run(*enter, "pg_restore", "--exit-on-error", "--create", f"--dbname={server}postgres", dump)
            self._drop_and_archive()
        self.ringstead("database delete moved --force --wait")

    def _drop_and_archive(self) -> None:
        self.ringstead("database db delete moved store --yes")
        self.ringstead(f"database backup create moved --name b{time.time_ns()} --wait")

    def restore_and_load(self, rounds: int, seconds: int) -> None:
        """Each restore has a full backup of pgbench's tables, and the log of 1,000 of its transactions."""
        say("preparing two guests with data and backups; this takes minutes")
        hand, at_hand = self.instance("hand")
        _shell(hand, TAKE_OVER)
        at_hand("pgbench", "-iq", f"-s{SCALE}")
        _shell(hand, "rest backup --type=full")
        moment = _work(at_hand)
        _shell(hand, "rest check")
        hand.suspend()
        ours, at_ours = self.instance("ours")
        at_ours("pgbench", "-iq", f"-s{SCALE}")
        self.ringstead("database backup create ours --wait")
        our_moment = _work(at_ours)
        for number in range(rounds):
            with self.timed("database restore"):
                self.ringstead(f"database restore ours --to '{our_moment}' --as old{number} --wait")
            self.ringstead(f"database delete old{number} --force --wait")
            with _alone(hand, ours):
                _shell(hand, "pg pg_ctl -s -m immediate stop; rm -r $PGDATA; sync; echo 3 >/proc/sys/vm/drop_caches")
                with self.timed("pgBackRest by hand"):
                    _shell(hand, RESTORE.format(moment))
        with _alone(hand, ours):
            _shell(hand, END_AGENT)
        for _ in range(rounds):
            self.figures["pgbench"].append(_rate(at_ours, seconds))
            with _alone(hand, ours):
                self.figures["pgbench by hand"].append(_rate(at_hand, seconds))


@contextmanager
def _alone(running: Any, paused: Any) -> Iterator[None]:
    paused.suspend()
    running.resume()
    yield
    running.suspend()
    paused.resume()


def _work(client: Callable[..., str]) -> str:
    """Returns a moment after the work, and before a further commit."""
    client("pgbench", "-n", "-t1000")
    moment = client("psql", "-Atc", "SELECT clock_timestamp()").strip()
    client("pgbench", "-n", "-t1")
    return moment


def _rate(client: Callable[..., str], seconds: int) -> float:
    client("pgbench", f"-c{CLIENTS}", "-T5")  # fills the caches
    rate = float(re.findall(r"tps = ([0-9.]+)", client("pgbench", "-n", f"-c{CLIENTS}", f"-T{seconds}"))[-1])
    say(f"{rate:.1f} transactions a second")
    return rate


def _shell(domain: Any, script: str) -> None:
    """Run a script in a guest, as soon as its agent answers."""

    def ask(command: str, **arguments: object) -> Any:
        with suppress(libvirt.libvirtError):
            text = json.dumps({"execute": command, "arguments": arguments})
            return json.loads(libvirt_qemu.qemuAgentCommand(domain, text, 30, 0))["return"]
        return {}

    _until(lambda: ask("guest-info"))
    pid = ask("guest-exec", path="/bin/sh", arg=["-ec", PROLOGUE + script], **{"capture-output": True})["pid"]
    ended = _until(lambda: status if (status := ask("guest-exec-status", pid=pid)).get("exited") else None)
    if ended.get("exitcode") != 0:
        raise SystemFailed(f"in the guest: {base64.b64decode(ended.get('err-data', '')).decode()}")


def _until(found: Callable[[], Any], pause_s: float = POLL_S) -> Any:
    until_s = time.monotonic() + WAIT_S_MAX
    while not (result := found()):
        if time.monotonic() > until_s:
            raise SystemFailed(f"a guest was not ready after {WAIT_S_MAX:.0f} s")
        wait_s(pause_s)
    return result


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def report(figures: dict[str, list[float]]) -> bool:
    """Print the medians and their ratios; whether the targets are met."""
    median = {name: statistics.median(each) for name, each in figures.items()}
    for name, each in figures.items():
        unit = "tps" if name.startswith("pgbench") else "s"
        print(f"{name}: {median[name]:.1f} ({min(each):.1f} to {max(each):.1f}) {unit}")
    is_import_fast = True
    for rows in IMPORTS:
        ratio = median[f"pg_restore of {rows} by hand"] / median[f"database import of {rows}"]
        print(f"an import of {rows} runs at {ratio:.0%} of pg_restore")
        is_import_fast &= ratio >= IMPORT_RATIO_MIN
    if "pgbench" not in median:
        return is_import_fast
    boot_s = median["boot and initdb by hand"]
    create, restore = (
        median["database create"] / boot_s,
        median["database restore"] / (boot_s + median["pgBackRest by hand"]),
    )
    rate = median["pgbench"] / median["pgbench by hand"]
    print(f"beside the work by hand: create {create:.2f} x, restore {restore:.2f} x, pgbench {rate:.0%}")
    return max(create, restore) <= TIME_RATIO_MAX and rate >= RATE_RATIO_MIN and is_import_fast


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.databases", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 101), metavar="N")
    parser.add_argument("--seconds", type=int, default=70, choices=range(1, 3601), metavar="N", help="of each pgbench")
    parser.add_argument("--storage", default="ring", choices=("ring", "local"))
    parser.add_argument("--folder", type=Path, help="where the data goes")
    parser.add_argument("--only-import", action="store_true", help="measure only imports")
    arguments = parser.parse_args()
    if os.geteuid() != 0 or not IMAGE.exists():
        parser.error("the hosts need root, and the guests `make build/postgresql.qcow2`")
    unwind_on_signals()
    libvirt.registerErrorHandler(lambda *_: None, None)  # or it prints each question to a guest that still boots
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed command is compiled
    os.environ["RINGSTEAD_ISOLATED"] = "1"
    with (
        tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder,
        Ringstead(Path(folder), "--hypervisor", "libvirt", "--xen", "--devices-per-zone", "1") as system,
    ):
        await_lines(system.folder / "up.log", "Ringstead is up", 1)
        bench = Bench(system, arguments.storage)
        for line in SET_UP:
            bench.ringstead(line)
        bench.ringstead(f"server create cache --flavor db --image postgresql-15.0 --storage {arguments.storage} --wait")
        bench.ringstead("server delete cache --wait")  # the hosts have the image now
        bench.import_dumps(arguments.rounds, Path(folder))
        if not arguments.only_import:
            for number in range(arguments.rounds):
                bench.create(number)
            bench.restore_and_load(arguments.rounds, arguments.seconds)
    is_met = report(bench.figures)
    targets = f"{TIME_RATIO_MAX} x the time, {RATE_RATIO_MIN:.0%} of the rate, {IMPORT_RATIO_MIN:.0%} for imports"
    print(f"targets {'met' if is_met else 'MISSED'}: {targets}")
    return 0 if is_met else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SystemFailed as error:
        sys.exit(str(error))

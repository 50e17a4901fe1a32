"""Models of what the controller of managed databases works with: libvirt hosts, their guests, and the store.

The guests speak the real protocol as JSON. They have no task of their own: whatever is due happens when somebody looks.
"""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable
from copy import deepcopy
from dataclasses import asdict, dataclass, field, replace

import trio

from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.hypervisor import NetworkFacts, PowerState, TryAgain, WrongState
from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases import guest_protocol
from scheduler.managed_databases.guest_protocol import Backup, Hole, Job, Phase, Status, piece_path
from scheduler.managed_databases.repositories import AccessKey
from scheduler.records.applications.databases import RepositoryDescription
from scheduler.testing.hypervisor_memory import MemoryHypervisor, no_fault
from scheduler.testing.networking_memory import MemoryNetworking
from scheduler.testing.pool_memory import MemoryPool

ARCHIVE_S = 60
NEEDS_RESTART = ("max_connections", "shared_buffers")


@dataclass
class Data:
    """What PostgreSQL holds. A row is its commit time and a value; a user is its verifier and its databases."""

    rows: list[tuple[float, object]] = field(default_factory=list)
    databases: dict[str, dict] = field(default_factory=dict)
    users: dict[str, tuple[str, list[str]]] = field(default_factory=dict)
    root: str = ""


@dataclass
class Bucket:
    project: str
    description: RepositoryDescription
    moments: list[tuple[float, Data]] = field(default_factory=list)
    exports: dict[str, Data] = field(default_factory=dict)
    pieces: dict[str, bytes] = field(default_factory=dict)


class ModelRepositories:
    """The `Repositories`. `keys` has what each instance may write and read."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.now_s, self.is_up = now_s, True
        self.buckets: dict[str, Bucket] = {}
        self.keys: dict[str, tuple[str, tuple[str, str] | None]] = {}
        self.on_look: Callable[[], None] = lambda: None

    async def _reach(self) -> None:
        await trio.lowlevel.checkpoint()
        if not self.is_up:
            raise ServiceError(ErrorKind.UNAVAILABLE, "too few devices answer")
        self.on_look()

    async def put(self, repository, check_lease) -> None:
        await check_lease()
        await self._reach()
        bucket = self.buckets.setdefault(repository.bucket, Bucket(repository.project, repository.description))
        bucket.description = repository.description

    async def grant(self, project, instance_id, bucket, source) -> AccessKey:
        await self._reach()
        self.keys[instance_id] = bucket, source
        return AccessKey("us-east-1", instance_id, "secret")

    async def revoke(self, project, instance_id) -> None:
        await self._reach()
        self.keys.pop(instance_id, None)

    async def moments(self, repository) -> tuple[float, float]:
        await self._reach()
        if not (bucket := self.buckets.get(repository.bucket)) or not bucket.moments:
            return 0.0, 0.0
        first_s, last_s = bucket.moments[0][0], bucket.moments[-1][0]
        return min(max(first_s, self.now_s() - bucket.description.retention_days * 86400), last_s), last_s

    async def view(self, repository, moment_s) -> str:
        earliest_s, latest_s = await self.moments(repository)
        if moment_s is None:
            return "as-of/now/repo"
        if not (
            latest_s and max(earliest_s - 3600, self.buckets[repository.bucket].moments[0][0]) <= moment_s <= latest_s
        ):
            raise ServiceError(ErrorKind.NOT_FOUND, "that moment can't be restored")
        moments = self.buckets[repository.bucket].moments
        return f"as-of/{next(index for index, each in enumerate(moments) if each[0] >= moment_s)}/repo"

    async def put_piece(self, repository, path, content) -> None:
        await self._reach()
        self.buckets[repository.bucket].pieces[path] = content

    async def read_piece(self, repository, path) -> bytes:
        await self._reach()
        if path not in (pieces := self.buckets[repository.bucket].pieces):
            raise ServiceError(ErrorKind.NOT_FOUND, "a piece is missing")
        return pieces[path]

    async def delete_pieces(self, repository, name) -> bool:
        await self._reach()
        bucket = self.buckets[repository.bucket]
        bucket.pieces = {path: data for path, data in bucket.pieces.items() if not path.startswith(f"exports/{name}.")}
        return True

    async def purge(self, repository, check_lease) -> bool:
        await check_lease()
        await self._reach()
        if bucket := self.buckets.get(repository.bucket):
            deleted_s = bucket.description.deleted_s
            if not deleted_s or self.now_s() < deleted_s + bucket.description.retention_days * 86400:
                raise ServiceError(ErrorKind.CONFLICT, "its retention has not ended")
            del self.buckets[repository.bucket]
        return True

    async def give_up(self, repository) -> None:
        await self._reach()
        self.buckets.pop(repository.bucket, None)


class Refusal(Exception):
    """Its arguments are the protocol's kind of error, and a text."""


@dataclass
class ModelGuest:
    """A guest with its volume. Tests set the fields from `is_silent` on."""

    store: ModelRepositories
    config: dict | None = None
    data: Data | None = None
    jobs: dict[str, Job] = field(default_factory=dict)
    backups: list[Backup] = field(default_factory=list)
    started_with: dict | None = None
    """The settings that PostgreSQL runs with."""
    is_finished: bool = False
    archived_s: float = 0.0
    creation_count: int = 0
    restart_count: int = 0
    holes: tuple[Hole, ...] = ()
    dump: bytes = b""
    import_options: dict | None = None
    is_silent: bool = False
    error: str = ""
    """Why PostgreSQL does not start."""
    used_bytes: int = 40 << 20
    loses_exports: bool = False
    """As if each export crashed it."""
    lie: bytes = b""
    """The answer to every call."""

    def commit(self, value: object) -> float:
        """As a client would. Returns the time."""
        assert self.phase is Phase.RUNNING
        self.data.rows.append((self.store.now_s(), value))
        return self.store.now_s()

    @property
    def values(self) -> list:
        return [value for _, value in self.data.rows]

    @property
    def phase(self) -> Phase:
        if self.error:
            return Phase.FAILED
        if self.data is None:
            return Phase.PREPARING if self.config and self.config["source"] else Phase.UNCONFIGURED
        return Phase.STOPPED if self.is_finished else Phase.RUNNING

    def catch_up(self) -> None:
        if self.phase is Phase.PREPARING:
            self._prepare(self.config["source"])
        if self.phase is Phase.RUNNING:
            self.started_with = self.started_with or self.config["settings"]
            if self.store.now_s() - self.archived_s >= ARCHIVE_S:
                self._archive()

    def _prepare(self, source: dict) -> None:
        may_read = self.store.keys.get(self.config["instance_id"], ("", None))[1] == (source["bucket"], source["path"])
        if source["kind"] == "empty":
            self.data = Data()
        elif not self.store.is_up:
            return
        elif not may_read or source["bucket"] not in self.store.buckets:
            self.error = "pgBackRest can't read the repository"
            return
        elif source["kind"] == "import":
            self.data = deepcopy(self.store.buckets[source["bucket"]].exports[source["name"]])
        else:
            self.data = deepcopy(self.store.buckets[source["bucket"]].moments[int(source["path"].split("/")[1])][1])
            self.data.rows = [row for row in self.data.rows if row[0] <= source["moment_s"]]
        self.creation_count += 1

    @property
    def _bucket(self) -> Bucket | None:
        name = self.config["bucket"]
        may_write = self.store.is_up and self.store.keys.get(self.config["instance_id"], ("",))[0] == name
        return self.store.buckets.get(name) if may_write else None

    def _archive(self) -> bool:
        if (bucket := self._bucket) is None:
            return False
        self.archived_s = now_s = self.store.now_s()
        if not self.backups or now_s - self.backups[-1].ended_s >= self.config["backup_every_s"]:
            self.backups.append(Backup(True, now_s, 4 << 20))
        bucket.moments.append((now_s, deepcopy(self.data)))
        return True

    def status(self, disk_bytes: int) -> Status:
        settings, running = (self.config or {}).get("settings", {}), self.started_with or {}
        status = Status(
            self.phase,
            digest=(self.config or {}).get("digest", ""),
            has_data=self.data is not None,
            error=self.error,
            version="15.18",
            needs_restart=bool(running) and any(settings.get(name) != running.get(name) for name in NEEDS_RESTART),
            has_root=bool(self.data and self.data.root),
            disk_bytes=disk_bytes,
            capacity_bytes=disk_bytes,
            used_bytes=self.used_bytes,
            data_bytes=self.used_bytes // 2,
            connection_count=3,
            transaction_count=len(self.data.rows) if self.data else 0,
            archive_error="" if self.store.is_up else "the store answers 503",
            backups=tuple(self.backups[-8:]),
            jobs=tuple(self.jobs.values()),
            holes=self.holes,
        )
        return replace(status, token=repr((status.phase, status.digest, disk_bytes, [j.state for j in status.jobs])))

    def answer(self, verb: str, call: dict):
        if verb == "Configure":
            self.config = call
        elif verb == "StartJob" and call["kind"] == "export" and self.loses_exports:
            pass
        elif verb == "StartJob":
            if call["id"] not in self.jobs or self.jobs[call["id"]].state == "failed":
                self.jobs[call["id"]] = self._run_job(call["id"], call["kind"])
        elif verb in ("StartImport", "StartExport", "AwaitJob", "CancelTransfer"):
            return self._answer_about_transfers(verb, call)
        elif verb == "ReadLog":
            return "LOG:  starting PostgreSQL 15.18\nLOG:  database system is ready to accept connections\n"
        elif self.phase is not Phase.RUNNING:
            raise Refusal("unavailable", "PostgreSQL does not run")
        else:
            return self._answer_about_contents(verb, call)
        return None

    def _answer_about_transfers(self, verb: str, call: dict):
        """An import keeps its script in `dump`, and an export writes that."""
        if self.config is None or self._bucket is None:
            raise Refusal("unavailable", "the store answers 503")
        name, pieces, length = call["id"], self._bucket.pieces, guest_protocol.TRANSFER_PIECE_BYTES
        if verb == "StartImport":
            self.jobs.setdefault(name, Job(name, "running"))
            self.import_options = call
        elif verb == "StartExport":
            for index in range(len(self.dump) // length + 1):
                pieces[piece_path(name, index)] = gzip.compress(b"--\n" + self.dump[index * length :][:length])
            self.jobs[name] = Job(name, "done", call["format"], done_bytes=len(self.dump))
        elif name in self.jobs and self.jobs[name].state == "running":
            own = [gzip.decompress(data).partition(b"\n")[2] for path, data in pieces.items() if name in path]
            if verb == "CancelTransfer":
                self.jobs[name] = Job(name, "failed", "it was cancelled")
            elif own and len(own[-1]) < length:
                self.dump, self.jobs[name] = b"".join(own), Job(name, "done", "imported", notes=("mind this",))
        return asdict(self.jobs.get(name, Job(name, "unknown"))) if verb == "AwaitJob" else None

    def _run_job(self, job_id: str, kind: str) -> Job:
        if kind == "restart":
            self.started_with, self.restart_count, self.is_finished = None, self.restart_count + 1, False
            return Job(job_id, "done")
        if self.data is None or self.error:
            return Job(job_id, "failed", "PostgreSQL does not run")
        if kind == "check":
            return Job(job_id, "done", f"{len(self.data.databases)} databases, 1 table")
        self.is_finished |= kind == "finish"
        if not self._archive():
            return Job(job_id, "failed", "the store answers 503")
        if kind == "export":
            self._bucket.exports[job_id] = deepcopy(self.data)
        elif kind in ("full", "incremental"):
            self.backups.append(Backup(kind == "full", self.archived_s, 4 << 20))
        return Job(job_id, "done", moment_s=self.archived_s, stored_bytes=4 << 20)

    def _answer_about_contents(self, verb: str, call: dict):
        databases, users = self.data.databases, self.data.users

        def require(noun: str, present: dict, *names: str, wanted: bool = True) -> None:
            for name in (each for each in names if (each in present) != wanted):
                raise Refusal("missing" if wanted else "exists", f"there is {'no' if wanted else 'a'} {noun} {name}")

        match verb:
            case "ListUsers":
                return [{"name": name, "databases": sorted(users[name][1])} for name in sorted(users)]
            case "ListDatabases":
                return [databases[name] for name in sorted(databases)]
            case "Add":
                new = {each["name"]: each for each in call["databases"]}
                if not call["exist_ok"]:
                    require("database", databases, *new, wanted=False)
                    require("user", users, *(each["name"] for each in call["users"]), wanted=False)
                require("database", databases | new, *(name for each in call["users"] for name in each["databases"]))
                databases |= new
                users |= {each["name"]: (each["verifier"], each["databases"]) for each in call["users"]}
            case "ChangeUser":
                require("user", users, call["name"])
                require("user", users, *{call["new_name"]} - {call["name"]}, wanted=False)
                require("database", databases, *call["granted"], *call["revoked"])
                verifier, own = users.pop(call["name"])
                own = sorted({*own, *call["granted"]} - {*call["revoked"]})
                users[call["new_name"] or call["name"]] = call["verifier"] or verifier, own
            case "DeleteUser":
                require("user", users, call["name"])
                del users[call["name"]]
            case "DeleteDatabase":
                require("database", databases, call["name"])
                del databases[call["name"]]
                users |= {name: (key, [d for d in own if d != call["name"]]) for name, (key, own) in users.items()}
            case "SetRoot":
                self.data.root = call["verifier"]
        return None


class ModelGuests(dict[str, ModelGuest]):
    """The guests of a pool, by the ids of their volumes. They outlive controllers."""

    def __init__(self, pool: MemoryPool, store: ModelRepositories) -> None:
        self.pool, self.store = pool, store
        store.on_look = self.catch_up

    def catch_up(self) -> None:
        for vm in self.pool.vms.values():
            for guest in (self[disk.disk_id] for disk in vm.disks if disk.disk_id in self):
                if vm.power is PowerState.RUNNING:
                    guest.catch_up()

    def reach(self, server_id: str) -> tuple[ModelGuest, int]:
        """The guest and the size of its volume, which is its last disk."""
        vm = next((each for each in self.pool.vms.values() if each.server_id == server_id), None)
        if vm is None or vm.power is not PowerState.RUNNING:
            raise WrongState("the server does not run")
        guest = self.setdefault(vm.disks[-1].disk_id, ModelGuest(self.store))
        if guest.is_silent or not self.pool.hosts[vm.host].live:
            raise TryAgain("the guest agent does not answer")
        guest.catch_up()
        return guest, self.pool.disks[vm.disks[-1].disk].size_bytes


class ModelDriver(MemoryHypervisor):
    """A pool in memory with what libvirt hosts add. It is its own `programs`, `changes` and `fabric`."""

    def __init__(self, guests: ModelGuests, step=no_fault) -> None:
        super().__init__(guests.pool, step=step)
        self.guests, self.networking = guests, MemoryNetworking(guests.pool, step)
        self.programs, self.changes, self.fabric = _Programs(guests, step), _Changes(self), _Fabric(guests.pool)

    async def power(self, server_id, action, *more):
        """A guest that boots forgets its jobs, and no longer hangs."""
        vm = await super().power(server_id, action, *more)
        if guest := self.guests.get(vm.disks[-1].disk_id):
            guest.started_with, guest.jobs, guest.is_silent = None, {}, False
        return vm


@dataclass
class _Programs:
    guests: ModelGuests
    step: Callable

    async def run(self, server_id: str, given: bytes, timeout_s: float) -> bytes:
        call = json.loads(given)
        verb = call.pop("verb")
        await (trio.lowlevel.checkpoint() if verb == "ReadStatus" else self.step("guest", "begin", server_id))
        guest, disk_bytes = self.guests.reach(server_id)
        if guest.lie:
            return guest.lie
        if verb == "ReadStatus":
            until_s = trio.current_time() + call["wait_s"]
            while guest.status(disk_bytes).token == call["seen"] and trio.current_time() < until_s:
                await trio.sleep(1)
                guest, disk_bytes = self.guests.reach(server_id)
            return json.dumps({"answer": asdict(guest.status(disk_bytes))}).encode()
        try:
            message = {"answer": guest.answer(verb, call)}
        except Refusal as refusal:
            message = {"kind": refusal.args[0], "error": refusal.args[1]}
        await self.step("guest", "answer", server_id)
        return json.dumps(message).encode()


@dataclass
class _Changes:
    """System disks have no content here, so only a resize has an effect."""

    driver: ModelDriver

    async def resize(self, server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        vm = await self.driver.find_server(server_id)
        self.driver.guests.pool.vms[vm.uuid] = replace(vm, memory_bytes=memory_bytes, vcpu_count=vcpu_count)

    async def _accept(self, *_, **__) -> None:
        await trio.lowlevel.checkpoint()

    check_hardware = set_hardware = make_disk = write_disk = remove_disk = replace_disk = boot_from = _accept


@dataclass
class _Fabric:
    """It carries every network, and filters nothing."""

    pool: MemoryPool

    @property
    def network(self) -> NetworkFacts:
        return NetworkFacts("switched", "switched", "switched", frozenset(self.pool.hosts))

    async def run(self, *_) -> None:
        await trio.sleep_forever()

    async def apply(self, *_, **__) -> None:
        await trio.lowlevel.checkpoint()

    async def fetch_signals(self, _, for_s: float) -> None:
        await trio.sleep(for_s)

    def status(self) -> FabricStatus:
        return FabricStatus()

    async def largest_mtus(self, device: str = "") -> dict[str, int]:
        return dict.fromkeys(self.pool.hosts, 1500)

    async def cannot_carry(self, **_) -> dict[str, str]:
        return {}

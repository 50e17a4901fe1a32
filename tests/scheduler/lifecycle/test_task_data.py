"""Task data is a stored format: what release 0.2.0 wrote is read, and written back with the same keys."""

from __future__ import annotations

from dataclasses import asdict, fields, replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from scheduler.drivers.hypervisor import PowerAction, PowerState
from scheduler.records import store
from scheduler.records.hardware import VirtualHardware
from scheduler.records.mapping.json_fields import JsonFields
from scheduler.records.types import ServerState, TaskData, TaskRecord, TaskState
from scheduler.tasks.task_data import backups, common, hosts, machines, networks, servers, storage
from scheduler.tasks.task_kinds import all_kinds
from tests.scheduler.lifecycle.world import World

MOVED = {"host": "h2", "pool": "p2", "from": "h1", "from_pool": "p1", "power": "running", "notices": ["a"]}
SIZE = {"flavor": "small", "memory_mib": 512, "vcpus": 1, "options": {}}
RESTORE = {"backup": "b", "scratch": "s", "targets": {"d": 0}, "pool": "p1", "boot": {}, "fields": {}}
PLACE = {"to_zone": "", "to_pool": "", "to_sr": "sr2", "near_host": "", "type": "", "type_id": ""}
RELEASED: list[tuple[str, type[TaskData], dict[str, Any]]] = [
    ("rename eject disown detach network-delete", TaskData, {"user": "u", "request": "r", "refusals": 2}),
    ("build", servers.BuildData, {"stopped": True, "volume_order": ["v"], "only_hosts": ["h1"], "plain_cards": []}),
    ("build", servers.BuildData, {"backup": "b", "plain_cards": [["lan", ""]], "again": False, "excluded": ["h1"]}),
    ("delete", servers.DeleteData, {"pool": "", "vm": "uuid"}),
    ("power", servers.PowerData, {"action": "SHUT_DOWN", "or_hard": False, "shelve": True}),
    ("restart", servers.RestartData, {"order": 0}),
    ("failover", servers.FailoverData, {"order": 1, "together": ["a", "b"], **MOVED}),
    ("migrate evacuate", servers.MoveData, {"to_hosts": [], "to_zone": "", "copy_disks": False, "any_zone": False, **MOVED}),
    ("resize", servers.ResizeData, {"start": False, "or_hard": False, "wanted": {**SIZE, "resized_from": SIZE}, **MOVED}),
    ("resize", servers.ResizeData, {"start": True, "wanted": {"disk_bytes": 1 << 30, "resized_from": {}}}),
    ("rebuild", servers.RebuildData, {"start": False, "image": "i", "firmware": "", "drive": False}),
    ("rescue", servers.ImageData, {"start": False, "image": "i"}),
    ("cd", servers.CdData, {"image": "i", "drivers": False}),
    ("hardware", servers.HardwareData, {"wanted": asdict(VirtualHardware(disk_bus="sata")), "newest_machine": False}),
    ("unrescue", common.StartData, {"start": False}),
    ("capture", servers.CaptureData, {"image": "i", "object": "o", "frozen": "f", "format": "vhd", "pool": "p1"}),
    ("adopt", servers.AdoptData, {"pool": "p1", "vm": "uuid"}),
    ("adopt-vm", servers.AdoptVmData, {"own": {"uuid": "d"}, "scratch": "s", "addresses": [], "groups": [], "notices": []}),
    ("snapshot volume-snapshot", storage.NewSnapshotData, {"snapshot": "s", "name": "n", "fields": {"display_name": None}}),
    ("snapshot-delete", storage.SnapshotData, {"snapshot": "s"}),
    ("revert", storage.RevertData, {"snapshot": "s", "start": False}),
    ("volume-create", storage.VolumeCreateData, {"near_host": "", "storage": "", "copy_of": "d", "copy_pool": "p1"}),
    ("volume-create", storage.VolumeCreateData, {"near_host": "h1", "backup": "b", "disk_index": 0, "lacks": "quota"}),
    ("volume-delete", storage.VolumeDeleteData, {"pool": "", "disk": ""}),
    ("volume-adopt", storage.VolumeAdoptData, {"pool": "p1", "disk": "uuid"}),
    ("attach", storage.AttachData, {"server": "s", "read_only": False, "delete_with_server": False}),
    ("extend", storage.ExtendData, {"size_bytes": 1 << 30}),
    ("volume-move", storage.VolumeMoveData, {**PLACE, "scratch": "s", "to_attach": True, "sr": "sr2", "pool": "p1"}),
    ("nic-add nic-remove", networks.NicData, {"mac": "02:00:00:00:00:01"}),
    ("network-create network-extend", networks.VlanData, {"pools": ["p1"], "notices": []}),
    ("backup", backups.NewBackupData, {"backup": "b", "lock_s": 0, "full": False, "described": {}, "untracked": [0]}),
    ("backup", backups.BackupProgress, {"has_base": False, "reason": "cancelled"}),
    ("backup-verify backup-test", backups.VerifyData, {"backup": "b", "scratch": "s"}),
    ("snapshot-backup", backups.NewBackupData, {"backup": "b", "lock_s": 0, "full": True, "snapshot": "s", "pool": "p1"}),
    ("volume-revert", storage.VolumeRevertData, {"snapshot": "s", "scratch": "x", "pool": "p1"}),
    ("volume-upload", storage.VolumeUploadData, {"image": "i", "bytes_max": 1, "scratch": "x", "pool": "p1"}),
    ("backup-recover", backups.RecoverData, {"backup": "b", "bucket": "site-b/vault"}),
    ("backup-prune", backups.PruneData, {"source": "s"}),
    ("restore", backups.RestoreServerData, {**RESTORE, "start": False}),
    ("volume-restore", backups.RestoreData, RESTORE),
    ("restore-new", backups.RestoreNewData, {"backup": "b", "volumes": [[1, "v", "data"]], "start": True, "notices": []}),
    ("pool-check", hosts.PoolCheckData, {
        "run": "r", "pool_id": "p1", "image_id": "i", "sr": "s", "unclean_runs": ["r"], "stop": True, "step": "reset",
        "step_done": 0.5, "disowned": [{"server_id": "s", "vm": "u", "disk_id": "d", "disk": "v"}],
        "findings": [{"area": "a", "subject": "s", "status": "ok", "seen": "", "remedy": "", "took_s": 1.0}],
    }),
    ("machine-inspect machine-deploy machine-erase machine-join", machines.MachineData, {
        "nonce": "n", "earlier_mark": "m/ended", "key": "k", "earlier_calls": {"j": 2}, "has_bmc": True, "ends_as": "node",
        "fails_as": "join failed", "erase_devices": [], "disks": ["S1"], "is_quick": False, "image": "i", "drives": "d",
        "setup": {"zone": "z2", "system_disk": "S1"}, "node": "n4", "earlier": {"state": "available"},
    }),
    ("machine-check", machines.CheckData, {
        "nonce": "n", "ways": ["network"], "boot_s_max": 600.0, "had_installer": False, "was_on": True,
        "earlier_device": "disk", "was_persistent": True, "has_taken_power": True, "may_have_media": True,
    }),
    ("drain level", hosts.HostsData, {"hosts": ["h1"], "any_zone": False}),
    ("drain", hosts.DrainProgress, {"stranded": {}, "children": [], "moved": 0, "failed": ["s"], "looks": 1, "stuck": []}),
    ("level", hosts.LevelProgress, {"failed": {"s": "why"}, "asked": ["s"], "moved": 0, "children": [7]}),
]  # fmt: skip


@pytest.mark.parametrize(("kind", "stored"), [each[1:] for each in RELEASED], ids=[each[0] for each in RELEASED])
def test_released_data_has_a_field_for_each_key(kind: type[TaskData], stored: dict[str, Any]) -> None:
    """A new value with those fields is the same JSON, and a rewrite keeps a key of a newer version."""
    read = kind.of(stored)
    names = [each.name for each in fields(kind) if each.metadata.get("key", each.name) in stored]
    assert dict(kind(**{name: getattr(read, name) for name in names})) == stored
    assert dict(replace(kind.of({**stored, "newer": 1}))) == {**stored, "newer": 1}


def test_every_kind_of_task_has_a_sample() -> None:
    """A new kind has to fix its format above."""
    assert {name for names, _, _ in RELEASED for name in names.split()} == all_kinds().keys()
    for name, kind in all_kinds().items():
        assert any(issubclass(kind.data, data) for names, data, _ in RELEASED if name in names.split()), name


def test_every_class_compares_by_its_json() -> None:
    """With the default options of `dataclass`, a class would stop being equal to the dict that released versions had."""
    values = [
        each
        for module in (backups, common, hosts, machines, networks, servers, storage)
        for each in vars(module).values()
    ]
    classes = [each for each in values if isinstance(each, type) and issubclass(each, JsonFields)]
    assert [each for each in classes if each.__eq__ is not JsonFields.__eq__] == []


def test_words_become_enums() -> None:
    """An action is stored by its name, and a power state by its value."""
    assert servers.PowerData.of({"action": "SHUT_DOWN"}).action is PowerAction.SHUT_DOWN
    assert servers.MoveData.of(MOVED).power is PowerState.RUNNING


def test_a_task_of_another_version_is_finished_with_its_keys() -> None:
    """Every stage stores the data anew, and none drops the key that this version does not know."""
    world = World()

    async def build() -> None:
        _, task = world.create("one")
        stored = {"stopped": True, "newer": {"gpu": 1}}
        world.ask(lambda transaction: store.change(transaction.connection, TaskRecord, task.id, data=stored))
        await (await world.hands()).run_until_idle()
        done = world.task(task.id)
        assert (done.state, world.server("one").state) == (TaskState.DONE, ServerState.STOPPED)
        assert done.data.items() >= stored.items()

    trio.run(build, clock=MockClock(autojump_threshold=0))

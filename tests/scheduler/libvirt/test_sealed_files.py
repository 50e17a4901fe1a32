"""The files of a sealed VM, with states that swtpm has written."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import subprocess
from contextlib import suppress
from dataclasses import replace
from unittest import mock

import pytest

from scheduler.drivers.hypervisor import PowerState
from scheduler.libvirt.agent.access import variables_group
from scheduler.libvirt.agent.files import Unreadable
from scheduler.libvirt.agent.sealer import Keyring, Sealer
from scheduler.libvirt.agent.tpm_launcher import INITIAL_NAME, STATE_NAME
from scheduler.libvirt.agent.vms import VmFiles, Vms
from scheduler.libvirt.controller.hosts import _lacks_nvram
from scheduler.libvirt.master_keys import KeyMissing
from scheduler.libvirt.model import Vm, VmReport, VmSnapshot
from scheduler.libvirt.nvram import Nvram
from tests.support.file_crashes import Crash, crashing
from tests.support.planted import files_with
from tests.support.tpm import endorsement_key, needs_swtpm, set_owner_password

pytestmark = needs_swtpm

MASTERS = {"first": bytes(range(32)), "second": bytes(range(32, 64))}
FIRST_ID = range(8, 9 + len("first"))
"""Where a sealed value has the id of that master key, with its length."""
TEXT = b"a text that the guest has stored"
VM = Vm("s1", "owner", "uuid", "s1", 1, 1 << 20, 1)


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tpm")
    subprocess.run(["swtpm_setup", "--tpm2", "--createek", "--tpmstate", folder], check=True)
    return (folder / STATE_NAME).read_bytes()


@pytest.fixture
def new_files(tmp_path):
    made = []

    def make() -> VmFiles:
        made.append(files := VmFiles(tmp_path / f"sr-{len(made)}", Keyring(lambda: MASTERS)))
        files.folder.mkdir()
        return files

    yield make
    for files in made:
        files.volatile.remove()


def start(files: VmFiles) -> None:
    """Do what the agent and the launcher do before a domain exists."""
    if files.sealer.master_id():
        files.seal(is_idle=True)
        files.variables.open(None)
    if files.tpm.prepare():
        shutil.copyfile(files.tpm.working.with_name(INITIAL_NAME), files.tpm.working)


def sealed(files: VmFiles, nvram: Nvram) -> VmFiles:
    files.sealer.begin("first")
    files.write_nvram(nvram.pack())
    start(files)
    return files


def test_any_damage_of_a_sealed_value_is_noticed(new_files):
    """Each byte is changed in turn, and the value is cut at each length. A damaged master id is mended."""
    files = new_files()
    files.sealer.begin("first")
    stored = files.sealer.seal(TEXT)
    assert TEXT not in stored
    assert files.sealer.unseal(stored, files.record) == TEXT
    for place in range(8, len(stored)):
        for wrong in (stored[:place], stored[:place] + bytes([stored[place] ^ 1]) + stored[place + 1 :]):
            if len(wrong) == len(stored) and place in FIRST_ID:
                assert files.sealer.unseal(wrong, files.record) == TEXT
                continue
            with pytest.raises(Unreadable):
                files.sealer.unseal(wrong, files.record)


def test_a_host_without_the_master_key_does_not_begin_to_seal(tmp_path):
    """Its servers' files stay usable."""
    with pytest.raises(KeyMissing):
        (sealer := Sealer(tmp_path / "master-id")).begin("first")
    assert sealer.seal(TEXT) == TEXT


@pytest.mark.medium
def test_swtpm_and_the_agent_read_what_the_other_has_encrypted(new_files, state):
    """The change is durable without the agent, and travels as a plain state that any swtpm opens."""
    files = sealed(new_files(), Nvram(tpm=state))
    set_owner_password(files.tpm.working.parent, TEXT, files.tpm.key())
    assert TEXT in (changed := files.tpm.read())
    assert endorsement_key(changed) == endorsement_key(state)
    assert (files_with(TEXT, files.folder), files.plain()) == ([], ())
    whole = files.tpm.working.read_bytes()
    for torn in (b"", whole[:-1], whole[:512].ljust(len(whole), b"\0")):
        files.tpm.working.write_bytes(torn)
        assert files.tpm.read() == changed


def test_a_missing_key_never_gives_an_older_state(new_files, state):
    """Reads and starts fail until the key is back, or a state is restored."""
    files = sealed(new_files(), Nvram(TEXT, state))
    for use in (VmFiles(files.folder).tpm.prepare, lambda: VmFiles(files.folder).tpm.write(state)):
        with pytest.raises(KeyMissing):
            use()
    files.tpm.key_file.write_bytes(files.tpm.key_file.read_bytes()[:-1])
    with pytest.raises(Unreadable, match="key is damaged"):
        files.tpm.prepare()
    files.tpm.key_file.unlink()
    with pytest.raises(Unreadable, match="key is missing"):
        files.tpm.prepare()
    files.tpm.write(state)
    assert (files.tpm.prepare(), files.tpm.read()) == (True, state)


def damage(path, *places: int) -> None:
    content = bytearray(path.read_bytes())
    for place in places:
        content[place] ^= 1
    path.write_bytes(content)


def test_a_damaged_master_id_does_not_block_the_tpm(new_files, state):
    """Nor does a copy whose wrapped key is damaged too, while the working file is whole."""
    files = sealed(new_files(), Nvram(tpm=state))
    damage(files.tpm.key_file, FIRST_ID[-1])
    damage(files.tpm.copy, FIRST_ID[-1], 80)
    start(files)
    assert files.tpm.read() == state


def test_only_a_restore_replaces_a_tpm_whose_master_key_is_missing(new_files, state):
    """The old files are kept, and open once the key is back."""
    files = sealed(new_files(), Nvram(tpm=state))
    lacking = VmFiles(files.folder, Keyring(lambda: {"second": MASTERS["second"]}))
    lacking.sealer.begin("second")
    for use in (lacking.tpm.read, lacking.tpm.prepare, lambda: lacking.seal(is_idle=True)):
        with pytest.raises(KeyMissing):
            use()
    other = state[:100] + TEXT + state[100 + len(TEXT) :]
    lacking.tpm.write(other)
    assert lacking.tpm.read() == other
    (aside,) = files.folder.glob("tpm.unreadable-*")
    assert replace(files.tpm, folder=aside).read() == state


def test_changes_of_variables_that_would_be_lost_are_reported(new_files):
    files = sealed(new_files(), Nvram(b"old"))
    files.nvram.write_bytes(TEXT)
    with mock.patch.object(os, "fsync", side_effect=OSError(errno.ENOSPC, "full")):
        files.variables.read()
    assert "only in memory" in files.variables.problem(is_in_use=True)
    files.variables.read()
    assert files.variables.problem(is_in_use=True) == ""
    files.volatile.remove()
    assert "was deleted" in files.variables.problem(is_in_use=True)
    assert files.variables.problem(is_in_use=False) == ""


def test_the_controller_takes_variables_that_the_host_cannot_keep():
    """Its copy is then the only durable one."""
    report = VmReport(VM, PowerState.RUNNING, nvram=Nvram(TEXT).pack(), nvram_problem="only in memory")
    assert not _lacks_nvram(report)
    assert _lacks_nvram(replace(report, nvram=b""))


def test_files_in_memory_are_only_for_the_agent_and_qemu(new_files):
    files = new_files()
    files.console_log.write_bytes(TEXT)
    sealed(files, Nvram(TEXT))
    assert {path.stat().st_mode & 0o777 for path in (files.nvram, files.console_log)} == {0o600}
    files.write_nvram(Nvram(TEXT).pack())
    files.variables.open(os.getegid())
    assert files.nvram.stat().st_mode & 0o777 == 0o660
    groups = [variables_group(None, (64, 65), agent_uid) for agent_uid in (0, 64, 1000)]
    assert groups == [None, None, 65]


def test_variables_outlast_a_reboot_once_they_were_read(new_files):
    """Before that they outlast the agent, a full disk and another start."""
    files = sealed(new_files(), Nvram(b"old"))
    files.nvram.write_bytes(TEXT)
    with mock.patch.object(os, "fsync", side_effect=OSError(errno.ENOSPC, "full")):
        assert files.variables.read() == TEXT
    start(files)
    assert files.variables.read() == TEXT
    files.volatile.remove()
    assert files.variables.read() == TEXT
    start(files)
    assert files.nvram.read_bytes() == TEXT
    assert files_with(TEXT, files.folder) == []


@pytest.mark.parametrize("keeps_links", [False, True])
def test_a_copy_of_the_folder_leaves_the_original_alone(new_files, keeps_links):
    """It starts with the same variables, and has its own from then on."""
    original, copy = sealed(new_files(), Nvram(TEXT)), new_files()
    original.console_log.touch()
    shutil.copytree(original.folder, copy.folder, symlinks=keeps_links, dirs_exist_ok=True)
    start(copy)
    assert (copy.nvram.read_bytes(), files_with(TEXT, copy.folder)) == (TEXT, [])
    copy.nvram.write_bytes(b"other")
    copy.volatile.remove()
    assert original.nvram.read_bytes() == TEXT


def test_damaged_variables_are_not_replaced_by_fresh_ones(new_files):
    """The start fails, and a restore repairs them."""
    files = sealed(new_files(), Nvram(TEXT))
    files.volatile.remove()
    files.variables.copy.write_bytes(bytes(200))
    assert files.variables.exist()
    with pytest.raises(Unreadable, match="damaged"):
        start(files)
    files.write_nvram(Nvram(TEXT).pack())
    assert files.variables.read() == TEXT


@pytest.mark.medium
@pytest.mark.parametrize("reboots", [False, True])
def test_a_conversion_loses_nothing_at_any_crash(new_files, tmp_path, state, reboots):
    """The guest's last changes are only in the plain files that QEMU and swtpm have written."""
    changed = state[:100] + TEXT + state[100 + len(TEXT) :]
    for steps in itertools.count():
        files, is_done = new_files(), False
        files.write_nvram(Nvram(b"old", state).pack())
        start(files)
        for path, content in ((files.nvram, TEXT), (files.tpm.working, changed), (files.console_log, TEXT)):
            path.write_bytes(content)
        assert files.plain() == ("UEFI variables", "TPM state", "console log")
        with suppress(Crash), crashing(tmp_path, [steps]):
            files.sealer.begin("first")
            start(files)
            is_done = True
        if reboots:
            files.volatile.remove()
        files.sealer.begin("first")
        start(files)
        assert (files.nvram.read_bytes(), files.tpm.read()) == (TEXT, changed)
        assert reboots or files.console_log.read_bytes() == TEXT
        assert (files_with(TEXT, files.folder), files.plain()) == ([], ())
        if is_done:
            break
    assert steps > 20


async def test_a_running_guest_and_its_snapshots_follow_the_master_key(tmp_path, state):
    """Afterwards the first key is not needed. Deleting the VM frees its memory."""
    vms, packed = Vms(tmp_path, lambda: MASTERS), Nvram(TEXT, state).pack()
    vm = await vms.save(replace(VM, snapshots=(VmSnapshot("a", "b", "c", nvram=packed),)))
    files = vms.files("s1")
    assert files_with(TEXT, tmp_path) == [files.record]
    sealed(files, Nvram(TEXT, state))
    for master_id in MASTERS:
        files.sealer.begin(master_id)
        await vms.seal("s1", is_idle=False)
        assert files_with(TEXT, tmp_path) == []
    memory = files.volatile.link.resolve()
    restarted = Vms(tmp_path, lambda: {"second": MASTERS["second"]})
    assert (restarted.get("s1"), restarted.read_nvram("s1")) == (vm, packed)
    with pytest.raises(KeyMissing):
        Vms(tmp_path)
    await restarted.remove("s1")
    assert not memory.exists()

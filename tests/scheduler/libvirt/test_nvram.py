"""UEFI variables and TPM state as values and as files, with states that swtpm has written."""

from __future__ import annotations

import errno
import os
import subprocess
import zlib
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.nvram import IMPORT_BYTES_MAX, Nvram, imported_tpm, imported_variables
from tests.support.file_crashes import Crash, crashing
from tests.support.tpm import endorsement_key, needs_swtpm

pytestmark = needs_swtpm


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    """A TPM on a raw disk, as Proxmox has it."""
    path = tmp_path_factory.mktemp("tpm") / "tpmstate0"
    path.write_bytes(bytes(IMPORT_BYTES_MAX))
    subprocess.run(["swtpm_setup", "--tpm2", "--createek", "--tpmstate", f"file://{path}"], check=True)
    return path.read_bytes()


@pytest.mark.medium
def test_an_imported_tpm_works_unless_it_is_cut_short(disk):
    """swtpm finds the endorsement key in what was taken from the disk."""
    assert endorsement_key(imported_tpm(disk))
    assert imported_tpm(bytes(4096)) == b""
    for length in (9, 20, 1000):
        with pytest.raises(Refused, match="damaged"):
            imported_tpm(disk[:length])


def test_only_variables_that_fit_the_firmware_are_imported():
    """A disk's padding is dropped."""
    variables = Path("/usr/share/OVMF/OVMF_VARS_4M.fd").read_bytes()
    assert imported_variables(variables + bytes(4096)) == variables
    for wrong in (variables[:-1], b"x" + variables):
        with pytest.raises(Refused, match="efitype=4m"):
            imported_variables(wrong)


def test_earlier_releases_read_variables_and_cannot_drop_a_tpm(disk):
    """They call zlib on the value. A value that is cut short or too large is refused."""
    assert zlib.decompress(Nvram(b"variables").pack()) == b"variables"
    both = Nvram(b"variables", imported_tpm(disk))
    assert Nvram.unpack(both.pack()) == both
    with pytest.raises(zlib.error):
        zlib.decompress(both.pack())
    for wrong in (both.pack()[:-1], zlib.compress(bytes(2 * IMPORT_BYTES_MAX))):
        with pytest.raises(Refused, match="damaged"):
            Nvram.unpack(wrong)


def test_a_torn_file_gives_way_to_the_last_whole_state(disk, tmp_path):
    """So do a pipe and a link. Without a whole copy there is no state."""
    old, files = imported_tpm(disk), VmFiles(tmp_path).tpm
    new = old[:100] + b"new" + old[103:]
    files.write(old)
    assert files.prepare()
    for content in (new, b"", old[:-1], old[:512].ljust(len(old), b"\0")):
        files.working.write_bytes(content)
        assert files.read() == new
    (tmp_path / "other").write_bytes(old)
    for make in (os.mkfifo, lambda path: path.symlink_to(tmp_path / "other")):
        files.working.unlink()
        make(files.working)
        assert files.read() == new
    files.copy.write_bytes(files.copy.read_bytes()[:-1])
    assert not files.prepare()


def test_a_read_error_does_not_cost_the_newest_state(disk, tmp_path):
    """The start fails, and the next one has what the guest wrote last."""
    old, files = imported_tpm(disk), VmFiles(tmp_path).tpm
    files.write(old)
    files.prepare()
    files.working.write_bytes(new := old[:100] + b"new" + old[103:])

    def failing(path, *rest, real=os.open, **options):
        if Path(path) == files.working:
            raise OSError(errno.EIO, "bad sector")
        return real(path, *rest, **options)

    with mock.patch.object(os, "open", failing), pytest.raises(OSError, match="bad sector"):
        files.prepare()
    assert (files.prepare(), files.read()) == (True, new)


@pytest.mark.medium
@settings(max_examples=40)
@given(st.lists(st.tuples(st.sampled_from(["start", "restore", "remove"]), st.integers(0, 16)), max_size=8))
def test_a_crash_leaves_the_state_from_before_or_after(disk, tmp_path_factory, steps):
    """After each start the guest changes its TPM, unseen by the agent. A removal is repeated, as its task is."""
    root, first, state = tmp_path_factory.mktemp("history"), imported_tpm(disk), b""
    files = VmFiles(root / "sr-vm").tpm
    files.folder.parent.mkdir()
    for number, (verb, crash) in enumerate(steps):
        new, is_done = first[:100] + bytes([number]) + first[101:], False
        with suppress(Crash), crashing(root, [crash]):
            files.write(new) if verb == "restore" else files.prepare() if verb == "start" else files.remove()
            is_done = True
        if verb == "remove":
            files.remove()
        before, after, state = state, {"start": state, "restore": new, "remove": b""}[verb], files.read()
        assert state == after or (state, verb, is_done) == (before, "restore", False)
        if verb == "start" and is_done and state:
            files.working.write_bytes(state := new)

"""UEFI variables and TPM state as values and as files, with states that swtpm has written."""

from __future__ import annotations

import os
import subprocess
import zlib
from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.tpm_files import TpmFiles
from scheduler.libvirt.nvram import IMPORT_BYTES_MAX, Nvram, imported_tpm, imported_variables
from tests.support.tpm import endorsement_key, needs_swtpm

pytestmark = needs_swtpm


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    """A TPM on a raw disk, as Proxmox has it."""
    path = tmp_path_factory.mktemp("tpm") / "tpmstate0"
    path.write_bytes(bytes(IMPORT_BYTES_MAX))
    subprocess.run(["swtpm_setup", "--tpm2", "--createek", "--tpmstate", f"file://{path}"], check=True)
    return path.read_bytes()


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
    old, files = imported_tpm(disk), TpmFiles(tmp_path / "tpm")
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

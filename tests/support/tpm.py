"""Real TPMs for tests: swtpm, and tpm2-tools to talk to it."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from scheduler.libvirt.agent.tpm_launcher import STATE_NAME

needs_swtpm = pytest.mark.skipif(
    not all(map(shutil.which, ("swtpm_setup", "tpm2"))), reason="needs the packages swtpm-tools and tpm2-tools"
)
_READ_PUBLIC = bytes.fromhex("8001 0000000e 00000173 81010001")


def endorsement_key(state: bytes) -> bytes:
    """What identifies the TPM with this state: its answer to TPM2_ReadPublic of the RSA endorsement key."""
    ours, theirs = socket.socketpair()
    with ours, theirs, tempfile.TemporaryDirectory() as folder:
        Path(folder, STATE_NAME).write_bytes(state)
        options = (f"--fd={theirs.fileno()}", f"--tpmstate=dir={folder}", "--flags=not-need-init,startup-clear")
        with subprocess.Popen(["swtpm", "chardev", "--tpm2", *options], pass_fds=[theirs.fileno()]) as process:
            theirs.close()
            ours.sendall(_READ_PUBLIC)
            answer = ours.recv(4096)
            process.kill()
    assert answer[6:10] == bytes(4)
    return answer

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
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, STATE_NAME).write_bytes(state)
        return ask_tpm(Path(folder), _READ_PUBLIC)


def set_owner_password(folder: Path, password: bytes, key: bytes = b"") -> None:
    """Have the TPM in that folder store a text, by TPM2_HierarchyChangeAuth. It must have no password yet."""
    body = bytes.fromhex("00000129 40000001 00000009 40000009 0000 00 0000") + len(password).to_bytes(2) + password
    ask_tpm(folder, b"\x80\x02" + (6 + len(body)).to_bytes(4) + body, key)


def ask_tpm(folder: Path, command: bytes, key: bytes = b"") -> bytes:
    """Start swtpm on the state in a folder, which `key` may encrypt, and return its answer to a command that succeeds."""
    ours, theirs = socket.socketpair()
    with ours, theirs, tempfile.NamedTemporaryFile(buffering=0) as key_file:
        key_file.write(key)
        options = [f"--fd={theirs.fileno()}", f"--tpmstate=dir={folder}", "--flags=not-need-init,startup-clear"]
        if key:
            options.append(f"--key=file={key_file.name},mode=aes-256-cbc,format=binary")
        with subprocess.Popen(["swtpm", "chardev", "--tpm2", *options], pass_fds=[theirs.fileno()]) as process:
            theirs.close()
            ours.sendall(command)
            answer = ours.recv(4096)
            process.kill()
    assert answer[6:10] == bytes(4)
    return answer

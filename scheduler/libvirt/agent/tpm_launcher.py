"""A program that becomes one guest's swtpm. Its standard input is a connection from the agent.

The agent sends two descriptors: the working folder, and the socket at which QEMU will connect. So swtpm needs access to no
path of ours, and can run as a user that owns nothing. It serves that one connection, and ends with it. For a
sealed VM a third descriptor follows: a pipe with the key of the state.
"""

from __future__ import annotations

import os
import shutil
import socket
import sys
from typing import Final

READY: Final = b"1"
"""The agent's message and the answer. It is also the version of this exchange."""
WITH_KEY: Final = b"2"
"""The message that comes with a key. A launcher that knows no keys starts nothing for it."""
STATE_NAME: Final = "tpm2-00.permall"
INITIAL_NAME: Final = "initial"
"""The agent's file with the state. swtpm reads only a file that it owns."""
CONNECT_S_MAX: Final = 300.0
_NOBODY: Final = 65534


def main() -> None:
    """Returns only if no QEMU needs the TPM. Raises OSError."""
    agent = socket.socket(fileno=0)
    message, descriptors, _, _ = socket.recv_fds(agent, len(READY), 3)
    if (message, len(descriptors)) not in ((READY, 2), (WITH_KEY, 3)):
        return
    # `execvp` would search too, but it imports a module that `nobody` may be unable to read.
    program = shutil.which("swtpm") or "/usr/bin/swtpm"
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(_NOBODY)
        os.setuid(_NOBODY)
    os.fchdir(descriptors[0])
    os.close(descriptors[0])
    os.umask(0o022)
    shutil.copyfile(INITIAL_NAME, STATE_NAME)
    with socket.socket(fileno=descriptors[1]) as listener:
        agent.sendall(READY)
        listener.settimeout(CONNECT_S_MAX)
        qemu, _ = listener.accept()
    if qemu.recv(1, socket.MSG_PEEK):  # swtpm 0.7 would outlive a QEMU that fails before its first command
        qemu.set_inheritable(True)
        options = ["--tpmstate", "dir=.,mode=0644", "--ctrl", f"type=unixio,clientfd={qemu.fileno()}"]
        if message == WITH_KEY:
            os.set_inheritable(descriptors[2], True)
            options += ["--key", f"fd={descriptors[2]},mode=aes-256-cbc,format=binary"]
        os.execv(program, ("swtpm", "socket", "--tpm2", "--terminate", *options))


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"swtpm is not started: {error}")

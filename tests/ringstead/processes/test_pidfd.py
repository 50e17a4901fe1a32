"""Process descriptors where Python has none."""

import os
import signal
import subprocess

import pytest

from ringstead.processes.pidfd import pidfd_open, pidfd_send_signal


def test_without_pythons_own_functions(monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal arrives, and one for a process that is gone raises the usual error."""
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = pidfd_open(process.pid)
        pidfd_send_signal(descriptor, signal.SIGKILL)
        assert process.wait() == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(descriptor, signal.SIGKILL)
    os.close(descriptor)

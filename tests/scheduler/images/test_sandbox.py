"""What a confined program can do. Bash stands in for a qemu-img that an image has taken over."""

import os
import shutil
import signal
import socket
import subprocess

import pytest

from scheduler.images import qemu, sandbox
from scheduler.images.formats import BadImage

pytestmark = pytest.mark.skipif(bool(sandbox.gaps()), reason="needs Landlock and libseccomp")


@pytest.fixture
def run(tmp_path):
    for name in ("source", "key"):
        (tmp_path / name).write_text(f"{name}\n")

    def run(script):
        words = sandbox.confined([shutil.which("bash"), "-c", script], tmp_path / "source", tmp_path / "target", 100, 0)
        env = {**os.environ, "SECRET": "key"}
        return subprocess.run(words, cwd=tmp_path, env=env, stdin=subprocess.DEVNULL, capture_output=True, check=False)

    return run


def test_it_reads_its_source_and_writes_its_target(run, tmp_path):
    """The environment's secrets do not reach it."""
    assert run('read -r line <source && echo "$line$SECRET" >target').returncode == 0
    assert (tmp_path / "target").read_text() == "source\n"


@pytest.mark.parametrize(
    "script", [": <key", ": >key", ": >source", ": >new", ": </proc/{pid}/environ", "kill -0 {pid}", ": & wait"]
)
def test_other_files_and_processes_are_out_of_reach(run, tmp_path, script):
    """It cannot start a process either, which would outlast its limits."""
    assert run(script.format(pid=os.getpid())).returncode > 0
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {
        "source": "source\n",
        "key": "key\n",
        "target": "",
    }


def test_it_has_no_network(run):
    """Not even loopback."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert b"socket: Function not implemented" in run(f": >/dev/tcp/127.0.0.1/{server.getsockname()[1]}").stderr


@pytest.mark.medium
def test_memory_output_and_processor_time_are_limited(run, tmp_path):
    """Even root cannot raise the limits."""
    assert int(run("ulimit -v unlimited; ulimit -v").stdout) << 10 == sandbox.MEMORY_BYTES_MAX
    run("printf %1000s >target")
    assert (tmp_path / "target").stat().st_size == 100
    assert run("while :; do :; done").returncode == -signal.SIGKILL


@pytest.mark.skipif(not qemu.is_installed(), reason="needs qemu-img")
def test_qemu_img_is_confined(tmp_path, monkeypatch):
    """If the check of headers overlooks a reference to another file, that file stays closed. A slow run is ended."""
    image = tmp_path / "image"
    subprocess.run(["qemu-img", "create", "-qf", "qcow2", "-o", f"data_file={tmp_path}/key", image, "1M"], check=True)
    monkeypatch.setattr(qemu, "_check_qcow2", lambda head: None)
    with pytest.raises(BadImage, match="Permission denied"):
        qemu.convert(image, "qcow2", tmp_path / "target", lambda done: None)
    monkeypatch.setattr(qemu, "INSPECT_S_MAX", 0.0)
    with pytest.raises(BadImage, match="did not finish"):
        qemu.convert(image, "qcow2", tmp_path / "target", lambda done: None)


def test_a_failure_to_start_is_not_blamed_on_the_image(tmp_path, monkeypatch):
    image = tmp_path / "image"
    image.write_bytes(bytes(1 << 20))
    monkeypatch.setattr(qemu.shutil, "which", lambda _: str(tmp_path / "bin" / "qemu-img"))
    with pytest.raises(BadImage, match="qemu-img was not run, because the sandbox cannot be set up"):
        qemu.convert_vhd(image, 1 << 20, tmp_path / "target", lambda done: None)

"""The benchmarks of single parts run, each in its smallest form, and print a figure for every case."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only

ROOT = Path(__file__).resolve().parents[2]
RUN_S = 120


def run(*command: str) -> str:
    """What it prints."""
    done = subprocess.run(
        [sys.executable, "-m", *command], capture_output=True, text=True, check=False, cwd=ROOT, timeout=RUN_S
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("device", [False, True])
def test_the_wire(tmp_path: Path, device: bool) -> None:
    """Every kind of call and both kinds of transfer, with a device behind it and with none."""
    options = ("--device", str(tmp_path / "device")) if device else ()
    text = run("bench.wire", "--concurrency", "4", "--seconds", "0.05", "--transfers", "1", *options)
    for name in ("PutRow", "PutObject", "GetObject"):
        assert re.search(rf"^{name} +x4 +[0-9,]+/s +[0-9.]+ us +[0-9.]+ us$", text, re.MULTILINE)
    for name in ("bulk write", "bulk read"):
        assert re.search(rf"^{name} +64 MiB +[0-9.]+ GB/s$", text, re.MULTILINE)


@pytest.mark.slow
def test_replication(tmp_path: Path) -> None:
    """Agreement, mending, auditing and filling of a small cluster."""
    text = run("bench.replication", "--objects", "300", "--fill", "100", "--rows", "50", "--folder", str(tmp_path))
    assert "300 objects, 3 devices agree" in text
    assert "mended on 2 devices" in text
    assert "the auditor's pass over 300 entries" in text
    assert "an empty device is given 100 objects" in text
    assert "one row is missing" in text


@pytest.mark.slow
def test_the_command_is_the_module() -> None:
    """`ringstead bench` hands its arguments to the harness."""
    assert run("ringstead", "bench", "--list") == run("bench", "--list")


@pytest.mark.slow
@pytest.mark.cluster
@needs_hosts
@full_size_only
def test_one_more_volume() -> None:
    """Both sizes are measured, in all three kinds of process. One round is too noisy for the exit code."""
    sizes = ["--few", "1", "--many", "3", "--rounds", "1", "--idle-seconds", "1"]
    command = [sys.executable, "-m", "bench.volumes", *sizes]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    costs = re.findall(r"of CPU \(controller (\S+), agents (\S+), disk services (\S+)\)", done.stdout)
    assert len(costs) == 2, done.stderr
    assert all(float(cost) > 0 for parts in costs for cost in parts)


@pytest.mark.slow
@pytest.mark.cluster
@needs_hosts
@full_size_only
def test_the_first_server() -> None:
    """All three ways start a domain. One round on a busy machine may miss a target, so the exit code is left out."""
    command = [sys.executable, "-m", "bench.first_server", "--rounds", "1", "--idle-seconds", "1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert len(re.findall(r"running after \d+ ms", done.stdout)) == 3, done.stderr
    assert re.search(r"^idle agent with 3 guests: [0-9.]+% of a core, \d+ MB resident$", done.stdout, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.cluster
@needs_hosts
@full_size_only
def test_project_networks() -> None:
    """Both paths carry traffic, and a rule decides what arrives. A busy machine may miss a target."""
    options = ["--ports", "5", "--unrelated", "2", "--rounds", "1", "--seconds", "1"]
    command = [sys.executable, "-m", "bench.networks", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert len(re.findall(r"^TCP.*: \d+ % .* hand-made [0-9.]+ Gbit/s", done.stdout, re.MULTILINE)) == 2, done.stderr
    assert re.findall(r"beside (\d) unrelated networks: allow \d+ ms", done.stdout) == ["0", "2"], done.stderr


@pytest.mark.slow
@pytest.mark.cluster
@needs_hosts
@full_size_only
def test_disks_on_the_ring() -> None:
    """Every system has a rate in every case, and repairs end. A busy machine may miss a target."""
    command = [sys.executable, "-m", "bench.disks", "--rounds", "1", "--seconds", "0.2"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert len(re.findall(r"^.{30}( +[1-9][0-9,]*){5}$", done.stdout, re.MULTILINE)) == 8, done.stderr
    assert len(re.findall(r"^.{30}( +[1-9][0-9,]* / [0-9,]+){2}$", done.stdout, re.MULTILINE)) == 8, done.stderr
    assert re.search(r"^catching up after .* MiB \(target: at most 200; met\)$", done.stdout, re.MULTILINE), done.stderr
    assert len(re.findall(r"^100 idle disks, host ", done.stdout, re.MULTILINE)) == 6, done.stderr


@pytest.mark.slow
@pytest.mark.cluster
@needs_hosts
@full_size_only
def test_backups() -> None:
    """Every case has its figures. A small disk or a busy machine may miss a target."""
    command = [sys.executable, "-m", "bench.backups", "--mib", "100", "--minutes", "1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert len(re.findall(r"\(target: .*; (met|MISSED)\)$", done.stdout, re.MULTILINE)) == 14, done.stderr

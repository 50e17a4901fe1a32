"""The time from `server create` to a running domain, beside the same steps with virsh; and what an idle agent costs.

    python -m bench.first_server [--rounds 15] [--idle-seconds 60] [--folder DIR]

Needs root and the packages of `ringstead up --hypervisor libvirt`. Exits with 1 if a target is missed.

Both make an overlay on the same cached image and a config drive, on the same host and file system, and start a domain with
the same devices: virsh gets the description of a domain that Ringstead has made. virsh also gets the config drive's bytes
ready-made, and neither chooses a host nor keeps a record. The clock stops at libvirt's event that the domain has started.
The guest is one sector that halts, so that no boot competes for the processor.
"""

from __future__ import annotations

import argparse
import json
import os
import queue
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple
from xml.etree.ElementTree import Element, SubElement, fromstring, tostring

import libvirt

from bench.endings import unwind_on_signals
from bench.measure import say
from bench.systems.base import READY_TIMEOUT_S, SystemFailed, await_lines, wait_s
from bench.systems.ringstead import Ringstead
from ringstead.commands.cloud.client import Controller
from ringstead.one_machine.hosts.folder import COMPUTE_INSIDE, HostsFolder
from ringstead.processes.control import ask, control_path
from scheduler.first_boot.drive import DRIVE_BYTES
from scheduler.requests.servers import CreateServer

RATIO_MAX: Final = 1.5
IDLE_CORE_SHARE_MAX: Final = 0.01
IDLE_BYTES_MAX: Final = 80_000_000
IDLE_GUESTS: Final = 3
SETTLE_S: Final = 1.0
"""Before each run, so that the last one's work in the background has ended."""
DISK_BYTES: Final = 1 << 30
HALT: Final = b"\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"
WANTED: Final = {"flavor": "bench", "image": "bench", "zone": "z1", "storage": "local"}
POOL: Final = "bench"


class Run(NamedTuple):
    """Seconds from the beginning."""

    running_s: float
    returned_s: float


class Bench:
    """A running cluster, and the libvirt of its first host."""

    def __init__(self, system: Ringstead) -> None:
        self._data, self._folder = system.data, system.folder
        self._host = HostsFolder(system.data).host(1)
        self._uri = f"qemu+unix:///system?socket={self._host}/system/run/libvirt/libvirt-sock"
        self._controller = Controller(system.data, None)
        self._started: queue.SimpleQueue[float] = queue.SimpleQueue()
        libvirt.virEventRegisterDefaultImpl()
        threading.Thread(target=_run_events, daemon=True).start()
        self._libvirt = libvirt.open(self._uri)
        self._libvirt.domainEventRegisterAny(None, libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, self._on_event, None)

    def _on_event(self, _connection: Any, _domain: Any, event: int, *_: Any) -> None:
        if event == libvirt.VIR_DOMAIN_EVENT_STARTED:
            self._started.put(time.monotonic())

    def ringstead(self, *words: str) -> str:
        """What `ringstead WORDS` prints."""
        return _run(sys.executable, "-m", "ringstead", *words, "--data", str(self._data))

    def virsh(self, *words: str) -> str:
        """What `virsh WORDS` prints."""
        return _run("virsh", "--quiet", "--connect", self._uri, *words)

    def prepare(self) -> None:
        """Cache the image on the host, and take virsh's domain and config drive from a server made of it."""
        (self._folder / "image.raw").write_bytes(HALT.ljust(1 << 20, b"\0"))
        self.ringstead("image", "create", "bench", str(self._folder / "image.raw"), "--format", "raw")
        self.ringstead("flavor", "create", "bench", "--memory", "256M", "--vcpus", "1", "--disk", str(DISK_BYTES))
        self.timed(self.by_command)
        [running] = self._libvirt.listAllDomains()
        domain = fromstring(running.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE))
        root, drive = domain.findall("devices/disk")
        (self._host / "compute" / POOL).mkdir()
        (self._host / "compute" / POOL).chmod(0o755)
        shutil.copyfile(self._outside(_child(root, "backingStore/source")), self._host / "compute" / POOL / "image")
        drive_file = self._outside(_child(drive, "source"))
        _run("qemu-img", "convert", "-U", "-f", "qcow2", "-O", "raw", str(drive_file), str(self._folder / "drive.raw"))
        self.delete_servers()

        files = COMPUTE_INSIDE / POOL
        _child(domain, "name").text, _child(domain, "uuid").text = POOL, str(uuid.uuid4())
        _child(root, "source").set("file", str(files / "root"))
        _child(drive, "source").set("file", str(files / "drive"))
        for disk in (root, drive):
            disk[:] = [each for each in disk if each.tag != "backingStore"]
        _child(drive, "driver").set("type", "raw")
        for log in domain.iterfind("devices/*/log"):
            log.set("file", str(files / "console.log"))
        for channel in domain.iterfind("devices/channel"):
            channel[:] = [each for each in channel if each.tag != "source"]  # libvirt chooses the socket
        (self._folder / "domain.xml").write_bytes(tostring(domain))
        pool = Element("pool", type="dir")
        SubElement(pool, "name").text = POOL
        SubElement(SubElement(pool, "target"), "path").text = str(files)
        self._libvirt.storagePoolCreateXML(tostring(pool, "unicode"))

    def _outside(self, source: Element) -> Path:
        return self._host / "compute" / Path(source.attrib["file"]).relative_to(COMPUTE_INSIDE)

    def timed(self, work: Callable[[], object]) -> Run:
        """Time `work`, which starts one domain."""
        wait_s(SETTLE_S)
        began_s = time.monotonic()
        work()
        returned_s = time.monotonic() - began_s
        return Run(self._started.get(timeout=READY_TIMEOUT_S) - began_s, returned_s)

    def by_command(self) -> None:
        """`ringstead server create --wait`."""
        options = [word for name, value in WANTED.items() for word in (f"--{name}", value)]
        self.ringstead("server", "create", _new_name(), *options, "--wait")

    def by_request(self) -> None:
        """The same request from a process that runs already, as with the APIs."""
        wanted = {"name": _new_name(), "project": "default", **WANTED}
        self._controller.follow(self._controller.send(CreateServer(wanted))["task"], quiet=True)

    def by_virsh(self) -> None:
        """An overlay, a config drive, and the domain."""
        backing = ("--backing-vol", "image", "--backing-vol-format", "qcow2")
        self.virsh("vol-create-as", POOL, "root", str(DISK_BYTES), "--format", "qcow2", *backing)
        self.virsh("vol-create-as", POOL, "drive", str(DRIVE_BYTES), "--format", "raw")
        self.virsh("vol-upload", "--pool", POOL, "drive", str(self._folder / "drive.raw"))
        self.virsh("create", str(self._folder / "domain.xml"))

    def delete_servers(self) -> None:
        """Delete all of Ringstead's servers."""
        self.ringstead(
            "server",
            "delete",
            *(each["id"] for each in json.loads(self.ringstead("server", "list", "--json"))),
            "--wait",
        )

    def delete_domain(self) -> None:
        """Delete the domain that virsh made, with its disks."""
        self._libvirt.lookupByName(POOL).destroy()
        for name in ("root", "drive"):
            self._libvirt.storagePoolLookupByName(POOL).storageVolLookupByName(name).delete()

    def start_s(self) -> float:
        """The command's own time: that of a `server create` which the controller refuses at once."""
        began_s = time.monotonic()
        command = [sys.executable, "-m", "ringstead", "server", "create", "none", "--flavor", "none"]
        subprocess.run([*command, "--data", str(self._data)], capture_output=True, check=False)
        return time.monotonic() - began_s

    def idle_agent(self, seconds: float) -> tuple[float, int]:
        """The first host's agent: its share of a core with its children's, and its resident memory in bytes."""
        services = ask(control_path(self._data / "run", "supervisor"), "status")["services"]
        process = Path("/proc", str(next(each["pid"] for each in services if each["kind"] == "compute")))

        def cpu_s() -> float:
            return sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:15])) / os.sysconf(
                "SC_CLK_TCK"
            )

        before_s = cpu_s()
        wait_s(seconds)
        resident_pages = int((process / "statm").read_text().split()[1])
        return (cpu_s() - before_s) / seconds, resident_pages * os.sysconf("SC_PAGE_SIZE")


def _run_events() -> None:
    while True:
        libvirt.virEventRunDefaultImpl()


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemFailed(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def _child(parent: Element, path: str) -> Element:
    return next(parent.iterfind(path))


def _new_name() -> str:
    return f"bench-{uuid.uuid4().hex[:8]}"


def _spread(seconds: list[float]) -> str:
    return f"{statistics.median(seconds) * 1000:.0f} ms ({min(seconds) * 1000:.0f} to {max(seconds) * 1000:.0f})"


def compare(bench: Bench, rounds: int) -> bool:
    """Print the times; whether the command meets its target."""
    ways = {
        "virsh": (bench.by_virsh, bench.delete_domain),
        "server create": (bench.by_command, bench.delete_servers),
        "its request alone": (bench.by_request, bench.delete_servers),
    }
    runs: dict[str, list[Run]] = {name: [] for name in ways}
    starts = []
    for number in range(rounds + 1):
        say(f"round {number} of {rounds}" if number else "a round that is not counted")
        for name, (create, delete) in ways.items():
            runs[name].append(bench.timed(create))
            delete()
        starts.append(bench.start_s())
    medians = {name: statistics.median(run.running_s for run in each[1:]) for name, each in runs.items()}
    for name, each in runs.items():
        running, returned = (_spread(list(column)) for column in zip(*each[1:], strict=True))
        print(
            f"{name}: running after {running}, {medians[name] / medians['virsh']:.2f} x virsh; returns after {returned}"
        )
    print(f"the command's start and end: {_spread(starts[1:])}")
    return medians["server create"] <= RATIO_MAX * medians["virsh"]


def idle(bench: Bench, seconds: float) -> bool:
    """Print what the agent takes while its guests run and nobody asks for anything; whether it meets its targets."""
    for _ in range(IDLE_GUESTS):
        bench.timed(bench.by_request)
    say(f"watching the agent for {seconds:g} s")
    wait_s(SETTLE_S)
    share, resident_bytes = bench.idle_agent(seconds)
    print(f"idle agent with {IDLE_GUESTS} guests: {share:.2%} of a core, {resident_bytes / 1e6:.0f} MB resident")
    bench.delete_servers()
    return share < IDLE_CORE_SHARE_MAX and resident_bytes < IDLE_BYTES_MAX


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.first_server", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=15, choices=range(1, 1001), metavar="N")
    parser.add_argument("--idle-seconds", type=int, default=60, choices=range(1, 3601), metavar="N")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the hosts need root")
    unwind_on_signals()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed command is compiled
    with (
        tempfile.TemporaryDirectory(prefix="rs-", dir=arguments.folder) as folder,
        Ringstead(Path(folder), "--hypervisor", "libvirt", "--xen", "--api") as system,
    ):
        await_lines(system.folder / "up.log", "Ringstead is up", 1)
        bench = Bench(system)
        bench.prepare()
        met = [compare(bench, arguments.rounds), idle(bench, arguments.idle_seconds)]
    verdict = "met" if all(met) else "MISSED"
    print(f"targets {verdict}: {RATIO_MAX} x virsh, {IDLE_CORE_SHARE_MAX:.0%} of a core, {IDLE_BYTES_MAX / 1e6:.0f} MB")
    return 0 if all(met) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SystemFailed as error:
        sys.exit(str(error))

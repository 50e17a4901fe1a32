"""A stand-in for the cluster's boot servers, and a QEMU machine that runs the real ramdisk against it."""

from __future__ import annotations

import base64
import hashlib
import json
import shutil
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import trustme

from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Download, Order, Reply
from scheduler.metal.image.manifest import Manifest
from scheduler.metal.installer.cluster import Cluster

BUILD = Path(__file__).parents[2] / "build/metal"
HOST = "10.0.2.2"
"""This machine's loopback, as a guest of QEMU's user network sees it."""


class StandIn:
    """All of its servers answer each call with `order`. Their certificate has expired, as a wrong clock would see it.

    cut_after   for a server's index, the offset at which it ends each download
    """

    def __init__(self) -> None:
        self.authority = trustme.CA()
        self.ca = base64.b64encode(ssl.PEM_cert_to_DER_cert(self.authority.cert_pem.bytes().decode())).decode()
        self.order: Order | None = None
        self.calls: list[Call] = []
        self.ranges: list[tuple[int, int]] = []
        self.cut_after: dict[int, int] = {}
        self.files: dict[str, Path] = {}
        self.ports: list[int] = []
        self.machine: subprocess.Popen[bytes] | None = None
        self.changed = threading.Condition()

    def offer(self, file: Path) -> Download:
        self.files[f"/{file.name}"] = file
        with file.open("rb") as opened:
            return Download(f"/{file.name}", file.stat().st_size, hashlib.file_digest(opened, "md5").hexdigest())

    def cluster(self) -> Cluster:
        return Cluster([f"127.0.0.1:{port}" for port in self.ports], self.ca)

    def kernel_options(self) -> str:
        return f"ringstead.servers={','.join(f'{HOST}:{port}' for port in self.ports)} ringstead.ca={self.ca}"

    def wait(self, is_it: Callable[[Call], object]) -> Call:
        """Until the last call is like this."""
        with self.changed:
            while not (self.calls and is_it(self.calls[-1])):
                assert self.machine is None or self.machine.poll() is None, f"QEMU has ended: {self.calls[-1:]}"
                self.changed.wait(1)
            return self.calls[-1]

    def carry_out(self, order: Order) -> Call:
        self.order = order
        return self.wait(lambda call: call.report.order_id == order.id and call.report.is_ended)


def _handler(stand_in: StandIn, index: int) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            call = protocol.decode(Call, json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            body = json.dumps(protocol.encode(Reply(stand_in.order, "hello from the stand-in"))).encode()
            with stand_in.changed:
                stand_in.calls.append(call)
                stand_in.changed.notify_all()
            self.begin(200, len(body))
            self.wfile.write(body)

        def do_GET(self) -> None:
            if (file := stand_in.files.get(self.path)) is None:
                self.begin(404, 14)
                self.wfile.write(b"no such image\n")
                return
            at, size_bytes = int(self.headers.get("Range", "bytes=0-")[6:-1]), file.stat().st_size
            stand_in.ranges.append((index, at))
            self.begin(206 if "Range" in self.headers else 200, size_bytes - at)
            with file.open("rb") as opened, suppress(OSError):
                opened.seek(at)
                while data := opened.read(
                    max(0, min(1 << 20, stand_in.cut_after.get(index, size_bytes) - opened.tell()))
                ):
                    self.wfile.write(data)

        def begin(self, status: int, size_bytes: int) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(size_bytes))
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    return Handler


@contextmanager
def stand_in(server_count: int = 1, *, is_expired: bool = True) -> Iterator[StandIn]:
    made, context = StandIn(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    dates = {"not_after": datetime(2010, 1, 1, tzinfo=UTC)} if is_expired else {}
    made.authority.issue_cert(HOST, **dates).configure_cert(context)
    with ExitStack() as stack:
        for index in range(server_count):
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _handler(made, index)))
            server.socket = context.wrap_socket(server.socket, server_side=True)
            made.ports.append(server.server_port)
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        yield made


def manifest() -> Manifest:
    return Manifest.loads((BUILD / "manifest.json").read_text())


def from_kernel(options: str, initrd: Path = BUILD / "initrd") -> list[str]:
    """QEMU's options to boot the ramdisk as iPXE would."""
    return [
        "-kernel",
        str(BUILD / "vmlinuz"),
        "-initrd",
        str(initrd),
        "-append",
        f"{manifest().kernel_options} {options}",
    ]


def patched_iso(target: Path, options: str) -> Path:
    at, patch = manifest().iso_patch(options)
    with shutil.copyfile(BUILD / "installer.iso", target).open("r+b") as file:
        file.seek(at)
        file.write(patch)
    return target


def virtio_disk(file: Path, serial: str) -> list[str]:
    drive = f"if=none,id={serial},file={file},format=raw,discard=unmap,cache=unsafe"
    return ["-drive", drive, "-device", f"virtio-blk-pci,drive={serial},serial={serial}"]


@contextmanager
def qemu(
    server: StandIn, folder: Path, options: Sequence[str], *, is_uefi: bool = False
) -> Iterator[subprocess.Popen[bytes]]:
    """A machine with 1 GiB that ends instead of rebooting. Run it where there is only loopback. It writes `console`."""
    command = [
        "qemu-system-x86_64",
        "-machine",
        "q35",
        "-cpu",
        "Nehalem",
        "-m",
        "1024",
        "-display",
        "none",
        "-no-reboot",
    ]
    command += ["-serial", f"file:{folder}/console", "-nic", "user,model=virtio-net-pci,mac=52:54:00:00:00:01"]
    if is_uefi:
        if not (folder / "nvram").exists():
            shutil.copyfile("/usr/share/OVMF/OVMF_VARS_4M.fd", folder / "nvram")
        command += ["-drive", "if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd"]
        command += ["-drive", f"if=pflash,format=raw,file={folder}/nvram"]
    with subprocess.Popen([*command, *options], stdin=subprocess.DEVNULL) as process:
        server.machine = process
        try:
            yield process
        finally:
            process.kill()

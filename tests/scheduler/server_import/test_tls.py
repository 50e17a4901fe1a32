"""The way of a file between two nodes: the command's upload, TLS, the host's process and qemu-nbd."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from types import SimpleNamespace

import pytest
import trio

pytest.importorskip("libvirt")

from bench.exports import Content, vma
from ringstead.commands.cloud.compute import import_upload
from ringstead.node.certificates import issue_all
from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.wire_tls import TlsFiles, server_context
from scheduler.drivers.nbd import NbdClient
from scheduler.libvirt.agent.channel import answer
from scheduler.libvirt.agent.disks import imports
from scheduler.libvirt.agent.import_feeds import Feed
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage
from scheduler.libvirt.calls.imports import ImportDisks
from scheduler.libvirt.wire import Access
from scheduler.parsing.parser_pool import FairTurns
from scheduler.server_import.local_files import parts_of
from scheduler.server_import.reading import fingerprint
from scheduler.server_import.worker import Job

RAW = b"data" * (8 << 20)


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_over_tls(tmp_path, monkeypatch, nursery, is_damaged):
    """The data arrives, and a refusal in the middle of the upload comes back. This host can't resume, like those of 0.4."""
    key_file, disk, file = tmp_path / "key", tmp_path / "disk", tmp_path / "vma"
    make_cluster_key(key_file)
    issue_all(TlsFiles(key_file), "127.0.0.1", (), datetime.now(UTC))
    monkeypatch.setattr(import_upload, "cluster_settings", lambda *_: SimpleNamespace(cluster_key_file=key_file))
    extents = list(vma("", {"sata0": Content.of(RAW)}))
    file.write_bytes(content := b"".join(extents[: 2 + is_damaged] + extents[2:]))
    disk.write_bytes(bytes(len(RAW)))

    async def fill(host, call, channel):
        async with (
            qemu.served(QemuImage(f"driver=raw,file.filename={disk}"), writable=True) as server,
            imports._socket_of(Feed(call, channel.unframed(), FairTurns(1))) as source,
        ):
            await NbdClient(server, "the disk").handshake("", None)
            return (
                await imports._run(Job(source, call.size_bytes, call.fingerprint, [server.socket.fileno()], 0, 60))
            ).damage

    host = SimpleNamespace(name="host", access=Access(load_wire_key(key_file)), changed=lambda: None)
    listeners = await trio.open_ssl_over_tcp_listeners(
        0, server_context(key_file), host="127.0.0.1", https_compatible=True
    )
    await nursery.start(trio.serve_listeners, partial(answer, host, {ImportDisks: fill}), listeners)
    address = f"127.0.0.1:{listeners[0].transport_listener.socket.getsockname()[1]}"
    upload = import_upload.Upload(parts_of(file), tmp_path, None, quiet=False)
    damage = await trio.to_thread.run_sync(upload.send, "host", address, "web", fingerprint(content))
    assert ("has a cluster twice" in damage, disk.read_bytes() == RAW) == (is_damaged, not is_damaged)

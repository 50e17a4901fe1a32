"""A backup from XCP-ng, read on one real libvirt host."""

from __future__ import annotations

import hashlib
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.backup_files import bundle
from scheduler.backup_files.model import Question, Reply
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.backup_worker.file_readers import serve_backup_disks
from scheduler.libvirt.backup_worker.worker import Worker
from scheduler.libvirt.calls.file_readers import DOMAIN_PREFIX, ServeBackupDisks
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.requests.images import RegisterImage
from tests.backup_files.disks import IMAGE
from tests.scheduler.site import Site, running_site
from tests.support.backup_worker import running_worker
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]


async def ask(site: Site, question: Question) -> Reply:
    while (reply := await site.ask(ReadBackupFiles("one", "demo", question))).is_pending:
        pass
    return reply


async def add_backup_and_image(site: Site, folder: Path) -> None:
    (folder / "root").mkdir()
    (folder / "root/note").write_text("from XCP-ng")
    subprocess.run(["mkfs.ext4", "-q", "-d", folder / "root", folder / "disk", "8M"], check=True)
    await site.volume("data")
    site.write("data", 0, (folder / "disk").read_bytes())
    await site.backup("one", volume="data")
    image = site.tools.images.objects["reader"] = IMAGE.read_bytes()
    md5, properties = hashlib.md5(image).hexdigest(), {bundle.PROPERTY: bundle.FORMAT}
    await site.ask(RegisterImage("reader", "raw", len(image), len(image), "reader", md5, properties=properties))


async def test_a_reader_lives_under_its_claim_and_ends_with_its_export(tmp_path: Path) -> None:
    """It is not reported as a foreign VM. When the backup worker ends, the VM and then the claim go."""
    with TestHosts(1) as hosts:
        host = hosts[0]

        async def serve_inside(worker: Worker, call: ServeBackupDisks, channel: Channel) -> None:
            """The test's worker has another /run than the host."""
            inside = f"/proc/{host.local.namespaces.pid}/root{call.socket}"
            await serve_backup_disks(worker, replace(call, socket=inside), channel)

        async with hosts.running_pool() as pool, running_site(tmp_path, hosts=pool) as site:
            await add_backup_and_image(site, tmp_path)
            async with running_worker(
                host.folder, hosts.access, site.objects, handlers={ServeBackupDisks: serve_inside}
            ):
                (piece,) = (await ask(site, Question("/note", is_download=True))).pieces
                assert piece.data == b"from XCP-ng"
                assert host.virsh("list", "--name").startswith(DOMAIN_PREFIX)
                await site.controller.file_readers.sweep()
                assert (await site.tools.pools.poll("hosts", fresh=True)).vms == ()
                assert (sum(each.host is not None for each in site.tools.claims.all()), await site.leftovers()) == (
                    1,
                    [],
                )
            while any(each.host is not None for each in site.tools.claims.all()):
                await site.controller.file_readers.sweep()
                await trio.lowlevel.checkpoint()
            assert host.virsh("list", "--name") == ""

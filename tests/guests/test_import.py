"""`server import` through the command line, checked inside the imported guests."""

from __future__ import annotations

import base64
import json
import subprocess
import sys

import pytest

from bench.exports import Content, descriptor, item, write_manifest, write_ova, write_vmdk
from tests.support.cluster import GuestCluster
from tests.support.guest import demo_image
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

MAC = "00:50:56:00:00:07"


def test_an_ova_boots_after_its_import_was_killed(tmp_path):
    """The command and the controller die, and the host is emptied. The guest still finds its disks in order, and its MAC."""
    root, ovf = tmp_path / "root.vmdk", tmp_path / "web.ovf"
    subprocess.run(
        ["qemu-img", "convert", "-O", "vmdk", "-o", "subformat=streamOptimized", demo_image(), root], check=True
    )
    data = write_vmdk(tmp_path / "data.vmdk", Content.of(b"carried!" * (1 << 17)))
    nic = item(20, 10, Connection="VM Network", Address=MAC, ResourceSubType="virtio-net")
    ovf.write_text(descriptor([(root.name, 128 << 20), ("", 2 << 20), (data.name, 1 << 20)], nic))
    files = [ovf, data, root]
    ova = write_ova(tmp_path / "web.ova", [*files, write_manifest(tmp_path / "web.mf", files)])
    with GuestCluster(tmp_path / "data") as cluster:
        ringstead, line = Operator(cluster), f"server import {ova} --keep-macs --storage local --disk-bus virtio"
        assert f"VM Network -> the hosts' default bridge, virtio, {MAC}" in ringstead(f"{line} --dry-run")
        assert ringstead.json("server list") == []
        command = [sys.executable, "-m", "ringstead", *line.split(), "--data", cluster.data]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            assert any(said.startswith("importing to") for said in process.stderr)
            process.kill()
        half = ringstead.server("web")
        cluster.kill("controller")
        ringstead.do(f"host evacuate {half['host']}")
        assert "importing" in ringstead("server list")
        assert "not fully imported" in ringstead.refusal("server start web")

        done = ringstead.json(f"{line} --start")["server"]
        assert (done["id"], done["state"]) == (half["id"], "active")
        assert done["host"] != half["host"]
        until(lambda: "GUEST READY" in ringstead("server log web"), "the guest boots", poll_s=2)
        assert read_in_guest(cluster, done, "/sys/class/net/eth0/address") == f"{MAC}\n"
        assert read_in_guest(cluster, done, "/sys/class/block/vdb/size") == "4096\n"
        assert read_in_guest(cluster, done, "/dev/vdc") == "carried!" * 4
        assert len({read_in_guest(cluster, done, f"/sys/class/block/vd{each}/serial") for each in "abc"}) == 3
        ringstead.delete_everything()


def read_in_guest(cluster, server, path):
    """The first bytes of a file, through QEMU's guest agent: an imported guest has none of our SSH keys."""

    def ask(command, **arguments):
        request = json.dumps({"execute": f"guest-file-{command}", "arguments": arguments})
        words = ("qemu-agent-command", f"ringstead-{server['id']}", "--timeout", "50", request)
        return json.loads(cluster.virsh(int(server["host"][-1]), *words))["return"]

    return base64.b64decode(ask("read", handle=ask("open", path=path), count=32)["buf-b64"]).decode()

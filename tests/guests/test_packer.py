"""Packer builds the manual's template from a real guest. It needs `packer` on the path, with its OpenStack plugin."""

from __future__ import annotations

import json
import os
import re
import select
import shlex
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from ringstead.one_machine.hosts.entering import connect_inside
from tests.support.cluster import GuestCluster
from tests.support.guest import ROOT
from tests.support.hosts import needs_hosts
from tests.support.long_libvirt import long_libvirt

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, long_libvirt]

ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("OS_", "SDK_"))}
ENVIRONMENT["CHECKPOINT_DISABLE"] = "1"
SET_UP = """
network create public --external --disable-port-security --provider-network-type flat --provider-physical-network br0
subnet create public --network public --subnet-range 10.231.0.0/16 --allocation-pool start=10.231.128.1,end=10.231.128.9
network create lan
subnet create lan --network lan --subnet-range 10.0.0.0/24
router create edge --external-gateway public
router add subnet edge lan
security group create ssh
security group rule create ssh --protocol tcp --dst-port 22
project create friends
"""


def has_plugin() -> bool:
    if not shutil.which("packer"):
        return False
    listed = subprocess.run(["packer", "plugins", "installed"], env=ENVIRONMENT, capture_output=True, check=False)
    return b"packer-plugin-openstack" in listed.stdout


@contextmanager
def way_to_guests(switch: Path) -> Iterator[int]:
    """The port of a SOCKS5 proxy on loopback that leads to the hosts' switch, to which the machine has no route."""

    class Relay(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.rfile.read(self.rfile.read(2)[1])
            self.wfile.write(b"\5\0")
            asked = self.rfile.read(10)
            with (
                suppress(OSError),
                connect_inside(switch, socket.inet_ntoa(asked[4:8]), int.from_bytes(asked[8:]), "") as guest,
            ):
                self.wfile.write(b"\5\0\0\1" + bytes(6))
                other = {guest: self.request, self.request: guest}
                while piece := (ready := select.select(other, [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(piece)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def test_packer_builds_an_image_that_boots(tmp_path: Path) -> None:
    """A server from it has the provisioner's file. The image has its settings, and Packer leaves nothing else."""
    if not has_plugin():
        pytest.skip("Packer with its OpenStack plugin is not installed")
    with GuestCluster(tmp_path / "data", api=True) as cluster, way_to_guests(cluster.folder.switch) as port:

        def run(*command: str | Path) -> str:
            done = subprocess.run(
                command, env=ENVIRONMENT | cluster.credentials, capture_output=True, text=True, check=False
            )
            assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
            return done.stdout

        def openstack(line: str) -> str:
            return run(Path(sys.executable).with_name("openstack"), *shlex.split(line))

        cluster.add_demo_image()
        for line in SET_UP.strip().splitlines():
            openstack(line)
        (template,) = re.findall(r"```hcl\n(.*?)```", (ROOT / "docs/openstack-images.md").read_text(), re.DOTALL)
        more = f'ssh_proxy_host = "127.0.0.1"\nssh_proxy_port = {port}\nimage_members = ["friends"]\nssh_username'
        (tmp_path / "golden.pkr.hcl").write_text(template.replace("ssh_username", more))
        lan = openstack("network show lan -f value -c id").strip()
        print(run("packer", "build", "-color=false", "-var", f"network={lan}", tmp_path / "golden.pkr.hcl"))

        image = json.loads(openstack("image show golden -f json"))
        assert (image["status"], image["tags"], image["properties"]["os_admin_user"]) == ("active", ["packer"], "root")
        assert "friends pending" in openstack("image member list golden -f value")
        for kind in ("server", "keypair", "floating ip"):
            assert openstack(f"{kind} list -f value") == ""
        project = ("--project", cluster.credentials["OS_PROJECT_NAME"])
        cluster.run("server", "create", "web", *project, "--flavor", "tiny", "--image", "golden", "--network", "lan")
        assert (
            cluster.run("server", "ssh", "web", *project, "--", "cat /etc/built; hostname").stdout == "by Packer\nweb\n"
        )

"""Packer builds the manual's template from a real guest. `make packer` installs it and runs this test."""

from __future__ import annotations

import os
import re
import select
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from ringstead.one_machine.hosts.entering import connect_inside
from tests.support.cluster import GuestCluster
from tests.support.guest import ROOT
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

PACKER = ROOT / "build" / "packer"
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("OS_", "SDK_"))}
ENVIRONMENT |= {"CHECKPOINT_DISABLE": "1", "PACKER_PLUGIN_PATH": str(PACKER / "plugins")}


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


@contextmanager
def logged_in(given: dict[str, str]) -> Iterator[httpx.Client]:
    """A client of the OpenStack APIs with these credentials. It raises on an error."""

    def check(answer: httpx.Response) -> None:
        assert not answer.is_error, (answer.url, answer.read())

    root, domain = given["OS_AUTH_URL"].partition("/identity")[0], {"id": "default"}
    user = {"name": given["OS_USERNAME"], "password": given["OS_PASSWORD"], "domain": domain}
    identity = {"methods": ["password"], "password": {"user": user}}
    auth = {"identity": identity, "scope": {"project": {"name": given["OS_PROJECT_NAME"], "domain": domain}}}
    with httpx.Client(base_url=root, timeout=300, trust_env=False, event_hooks={"response": [check]}) as api:
        api.headers["X-Auth-Token"] = api.post("/identity/v3/auth/tokens", json={"auth": auth}).headers[
            "X-Subject-Token"
        ]
        yield api


def add_networks(api: httpx.Client) -> str:
    """What the manual's template needs; the ID of the network `lan`."""

    def create(noun: str, **fields: object) -> str:
        return api.post(f"/network/v2.0/{noun.replace('_', '-')}s", json={noun: fields}).json()[noun]["id"]

    outside = {"router:external": True, "provider:network_type": "flat", "provider:physical_network": "br0"}
    public, lan = (
        create("network", name="public", port_security_enabled=False, **outside),
        create("network", name="lan"),
    )
    free = [{"start": "10.231.128.1", "end": "10.231.128.9"}]
    create("subnet", network_id=public, cidr="10.231.0.0/16", ip_version=4, allocation_pools=free, enable_dhcp=False)
    subnet = create("subnet", network_id=lan, cidr="10.0.0.0/24", ip_version=4)
    router = create("router", name="edge", external_gateway_info={"network_id": public})
    api.put(f"/network/v2.0/routers/{router}/add_router_interface", json={"subnet_id": subnet})
    ssh = {"direction": "ingress", "protocol": "tcp", "port_range_min": 22, "port_range_max": 22}
    create("security_group_rule", security_group_id=create("security_group", name="ssh"), **ssh)
    return lan


def test_packer_builds_an_image_that_boots(tmp_path: Path) -> None:
    """A server from it has the provisioner's file. The image has its settings, and Packer leaves nothing else."""
    if not (PACKER / "installed").exists():
        pytest.skip("Packer with its OpenStack plugin is not installed")
    with (
        GuestCluster(tmp_path / "data", api=True) as cluster,
        logged_in(cluster.credentials) as api,
        way_to_guests(cluster.folder.switch) as port,
    ):
        cluster.add_demo_image()
        friends = api.post("/identity/v3/projects", json={"project": {"name": "friends"}}).json()["project"]["id"]
        (template,) = re.findall(r"```hcl\n(.*?)```", (ROOT / "docs/reference/openstack.md").read_text(), re.DOTALL)
        more = f'ssh_proxy_host = "127.0.0.1"\nssh_proxy_port = {port}\nimage_members = ["{friends}"]\nssh_username'
        (tmp_path / "golden.pkr.hcl").write_text(template.replace("ssh_username", more))
        network = f"network={add_networks(api)}"
        build = [PACKER / "bin" / "packer", "build", "-color=false", "-var", network, "golden.pkr.hcl"]
        subprocess.run(build, cwd=tmp_path, env=ENVIRONMENT | cluster.credentials, check=True)

        (image,) = api.get("/image/v2/images?name=golden").json()["images"]
        assert (image["status"], image["tags"], image["os_admin_user"]) == ("active", ["packer"], "root")
        assert api.get(f"/image{image['self']}/members/{friends}").json()["status"] == "pending"
        for path in ("/compute/v2.1/servers", "/compute/v2.1/os-keypairs", "/network/v2.0/floatingips"):
            assert [*api.get(path).json().values()] == [[]]
        web = ("web", "--project", cluster.credentials["OS_PROJECT_NAME"])
        cluster.run("server", "create", *web, "--flavor", "tiny", "--image", "golden", "--network", "lan")
        assert cluster.run("server", "ssh", *web, "--", "cat /etc/built; hostname").stdout == "by Packer\nweb\n"

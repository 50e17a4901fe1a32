"""Gives a new cluster what Tempest needs, through the OpenStack APIs, and writes Tempest's settings."""

from __future__ import annotations

import configparser
import subprocess
from pathlib import Path
from typing import Any

import httpx

from ringstead.one_machine.hosts import switch
from ringstead.one_machine.hosts.entering import noted_pid
from tests.support.cluster import GuestCluster, TestCluster
from tests.support.guest import demo_image

SETTINGS = Path(__file__).with_name("tempest.conf")
OWN_ADDRESS = "10.231.0.2"


def prepare(cluster: TestCluster, folder: Path) -> None:
    """Two images, two flavors, an external network, and tempest.conf in the folder."""
    real = isinstance(cluster, GuestCluster)
    login = cluster.credentials
    _switch_passwords_on(cluster)
    with httpx.Client(base_url=cluster.api_url, timeout=300, trust_env=False) as client:
        client.headers["X-Auth-Token"] = _token(client, login)
        disk = ("qcow2", demo_image().read_bytes()) if real else ("raw", b"no guest".ljust(1 << 20, b"\0"))
        images = [_image(client, name, *disk) for name in ("first", "second")]
        flavors = [
            _create(client, "/compute/v2.1/flavors", "flavor", name=f"t{ram}", ram=ram, vcpus=1, disk=1)
            for ram in (192, 256)
        ]
        outside = _outside(client, real)
        extensions = [each["alias"] for each in client.get("/network/v2.0/extensions").json()["extensions"]]
    settings = configparser.RawConfigParser()
    settings.read(SETTINGS)
    settings.read_dict(
        {
            "DEFAULT": {"log_dir": folder},
            "oslo_concurrency": {"lock_path": folder / "locks"},
            "auth": {f"admin_{key}": login[f"OS_{key.upper()}"] for key in ("username", "password", "project_name")},
            "identity": {"uri_v3": f"{cluster.api_url}/identity/v3"},
            "compute": {
                "image_ref": images[0],
                "image_ref_alt": images[1],
                "flavor_ref": flavors[0],
                "flavor_ref_alt": flavors[1],
                "volume_device_name": "vdc" if real else "xvdc",
            },
            "compute-feature-enabled": {"console_output": real},
            "network": {"public_network_id": outside},
            "network-feature-enabled": {"api_extensions": ",".join(extensions), "ipv6_subnet_attributes": real},
            "validation": {"run_validation": real},
        }
    )
    with (folder / "tempest.conf").open("w") as file:
        settings.write(file)


def join_switch(cluster: GuestCluster) -> None:
    """Let this network namespace reach floating addresses. It must be our own, so that guests get no route out."""
    pid = str(noted_pid(cluster.folder.switch))
    for command in (
        ["ip", "link", "add", "guests", "up", "type", "veth", "peer", "name", "tempest", "netns", pid],
        ["ip", "address", "add", f"{OWN_ADDRESS}/{switch.PREFIX_BITS}", "dev", "guests"],
        cluster.host_command(0, "ip", "link", "set", "tempest", "master", switch.BRIDGE, "up"),
    ):
        subprocess.run(command, check=True)


def _switch_passwords_on(cluster: TestCluster) -> None:
    """One test needs Compute to answer with the server's password."""
    cluster.stop()
    with (cluster.data / "config/api.toml").open("a") as settings:
        settings.write("enable_instance_password = true\n")
    cluster.start()


def _token(client: httpx.Client, login: dict[str, str]) -> str:
    domain = {"domain": {"id": "default"}}
    user = {"name": login["OS_USERNAME"], "password": login["OS_PASSWORD"], **domain}
    scope = {"project": {"name": login["OS_PROJECT_NAME"], **domain}}
    auth = {"identity": {"methods": ["password"], "password": {"user": user}}, "scope": scope}
    return client.post("/identity/v3/auth/tokens", json={"auth": auth}).raise_for_status().headers["X-Subject-Token"]


def _create(client: httpx.Client, path: str, noun: str, **fields: Any) -> str:
    answer = client.post(path, json={noun: fields})
    assert answer.is_success, answer.text
    return answer.json()[noun]["id"]


def _image(client: httpx.Client, name: str, disk_format: str, content: bytes) -> str:
    fields = {"name": name, "disk_format": disk_format, "container_format": "bare", "visibility": "public"}
    key = client.post("/image/v2/images", json=fields).raise_for_status().json()["id"]
    binary = {"Content-Type": "application/octet-stream"}
    client.put(f"/image/v2/images/{key}/file", content=content, headers=binary).raise_for_status()
    return key


def _outside(client: httpx.Client, real: bool) -> str:
    if real:
        provider = {"network_type": "flat", "physical_network": switch.BRIDGE}
        subnet = {"cidr": "10.231.0.0/16", "allocation_pools": [{"start": "10.231.128.1", "end": "10.231.255.254"}]}
    else:
        provider = {"network_type": "vlan", "physical_network": "eth0", "segmentation_id": 10}
        subnet = {"cidr": "198.18.0.0/22"}
    fields = {"router:external": True} | {f"provider:{key}": value for key, value in provider.items()}
    key = _create(client, "/network/v2.0/networks", "network", name="outside", **fields)
    _create(client, "/network/v2.0/subnets", "subnet", network_id=key, ip_version=4, enable_dhcp=False, **subnet)
    return key

"""The manual's steps for Kubernetes and for server backups, typed into a shell at a cluster with a simulated pool."""

from __future__ import annotations

import configparser
import json
import os
import re
import subprocess
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.clients.conftest import program
from tests.clients.kubernetes_page import PAGE, page_file
from tests.ringstead.api.identity.openstack import openstack
from tests.support.cluster import TestCluster
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def shell(folder: Path, *lines: str) -> str:
    """The output of commands that must all succeed."""
    path = f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "RINGSTEAD_DATA": str(folder / "data"), "RINGSTEAD_PROJECT": "admin"}
    command = ["sh", "-exc", "\n".join(lines)]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The reader's working directory. A new cluster runs in its `data`."""
    made = tmp_path_factory.mktemp("recipes")
    cluster = TestCluster(made / "data", "--zones=1", "--devices-per-zone=1", "--workers=1", xen=True, api=True)
    try:
        cluster.start()
        until(lambda: json.loads(cluster.ringstead("host", "list", "--json").stdout), "the pool has hosts")
        yield made
    finally:
        cluster.stop()


def test_kubernetes_gets_working_credentials(folder: Path) -> None:
    """Both files log in as a member of `shop`, who finds the network, flavor and volume type that the page names."""
    program("envsubst")
    (folder / "cloud.conf.in").write_text(page_file("cloud.conf.in"))
    shell(folder, "ringstead pool set pool1 --network 'br0=Pool-wide network associated with eth0'")
    shell(folder, *re.findall(r"^    ((?:ringstead|\.) .*)", PAGE, re.MULTILINE))

    cluster = yaml.safe_load(page_file("cluster.yaml"))["spec"]
    machine = yaml.safe_load(page_file("machine.yaml"))["spec"]["template"]["spec"]
    settings = configparser.ConfigParser(interpolation=None)
    settings.read(folder / "cloud.conf")
    login = {f"OS_{key.upper().replace('-', '_')}": value for key, value in settings["Global"].items()}
    login |= {"OS_AUTH_TYPE": "v3applicationcredential", "OS_REGION_NAME": login["OS_REGION"]}

    with openstack(folder, {"OS_CLOUD": cluster["identityRef"]["cloudName"]}) as cluster_api:
        cloud_provider = cluster_api.using(login)
        for client in (cluster_api, cloud_provider):
            assert client.json(f"project show {client.json('token issue')['project_id']}")["name"] == "shop"
            assert "403" in client.fails("hypervisor list")
        assert cluster_api.column("network list --external") == [cluster["externalNetwork"]["filter"]["name"]]
        flavor = cluster_api.json(f"flavor show {machine['flavor']}")
        sizes = f"{flavor['vcpus']} vCPUs, {flavor['ram'] >> 10} GiB of memory and a {flavor['disk']} GiB disk"
        assert sizes in PAGE
        volume_type = yaml.safe_load(page_file("storage-class.yaml"))["parameters"]["type"]
        assert cloud_provider.json(f"volume create claim --size 1 --type {volume_type}")["type"] == volume_type


def test_a_server_is_backed_up_and_restored(folder: Path) -> None:
    """The steps that open the page on server backups leave the original and its restored copy running."""
    opening = (Path(__file__).parents[2] / "docs/how-to/server-backups.md").read_text().partition("\n## ")[0]
    (folder / "disk.raw").write_bytes(bytes(range(256)) * 8192)
    shell(
        folder,
        "ringstead image create disk disk.raw",
        "ringstead server create web --flavor tiny --image disk --wait",
        *re.findall(r"^    (\S.*)", opening, re.MULTILINE),
    )
    servers = json.loads(shell(folder, "ringstead server list --json"))
    assert {each["name"]: each["state"] for each in servers} == {"web": "active", "web2": "active"}

"""python-openstackclient, Terraform and gophercloud against a new `ringstead up`, each as a member of its own project."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.ringstead.api.identity.openstack import Openstack, openstack
from tests.support.cluster import TestCluster
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1800)]

HERE = Path(__file__).parent
DISK = bytes(range(256)) * 8192


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Openstack]:
    """The first user of a cloud that has the external network `public`."""
    folder = tmp_path_factory.mktemp("openstack")
    cluster = TestCluster(
        folder / "data", "--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True
    )
    try:
        with openstack(folder, cluster.start().credentials) as client:
            while not client.json("hypervisor list"):  # the controller adds the simulated pool after it is up
                cluster.wait_ready()
            client("network create public --external --provider-network-type vlan --provider-segment 10")
            client("subnet create public --network public --subnet-range 203.0.113.0/24 --no-dhcp")
            yield client
    finally:
        cluster.stop()


def member(admin: Openstack, name: str) -> Openstack:
    """A new user in a new project."""
    admin(f"project create {name}")
    admin(f"user create {name} --project {name} --password opensesame")
    admin(f"role add member --user {name} --project {name}")
    known = {key: value for key, value in admin.variables.items() if key.startswith("OS_")}
    return admin.using(known | {"OS_USERNAME": name, "OS_PROJECT_NAME": name, "OS_PASSWORD": "opensesame"})


def run(folder: Path, environment: dict[str, str], *command: str) -> str:
    """The output of a program that must succeed."""
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr
    return done.stdout


def test_openstackclient(admin: Openstack, tmp_path: Path) -> None:
    """From an image's file to a server with a floating IP, and back to a project that is empty enough to delete."""
    cli = member(admin, "cli")
    (tmp_path / "disk").write_bytes(DISK)
    cli(f"image create first --file {tmp_path}/disk --tag old --property os_distro=debian --property a=b")
    cli("image set first --name debian --min-ram 128 --tag new --property c=d")
    cli("image unset debian --tag old --property a")
    image = cli.json("image show debian")
    assert (image["checksum"], image["tags"], image["min_ram"]) == (hashlib.md5(DISK).hexdigest(), ["new"], 128)
    assert image["properties"].keys() & {"a", "c"} == {"c"}
    assert cli.column("image list --long --shared --tag new") == ["debian"]
    cli(f"image save debian --file {tmp_path}/copy")
    assert (tmp_path / "copy").read_bytes() == DISK

    cli("network create first --tag blue")
    cli("network set first --name lan --description office")
    assert (cli.column("network list --long --tags blue"), cli.column("network list --external")) == (
        ["lan"],
        ["public"],
    )
    cli("subnet create lan --network lan --subnet-range 10.0.0.0/24")
    cli("subnet set lan --dns-nameserver 192.0.2.53")
    assert cli.json("subnet list --long --network lan")[0]["Name Servers"] == ["192.0.2.53"]
    cli("router create edge")
    cli("router set edge --external-gateway public")
    cli("router add subnet edge lan")
    assert cli.json("router show edge")["interfaces_info"][0]["ip_address"] == "10.0.0.1"
    assert cli.column("router list --long", "Status") == ["ACTIVE"]

    cli("security group create web")
    rule = cli.json("security group rule create web --protocol tcp --dst-port 22 --remote-ip 10.0.0.0/8")["id"]
    assert "no connection state" in cli.fails("security group rule create web --egress")
    assert cli.column("security group rule list web", "Port Range") == ["22:22"]
    assert cli.column("security group list") == ["default", "web"]
    admin("security group show default")
    cli("port create front --network lan --fixed-ip subnet=lan,ip-address=10.0.0.50")
    cli("port set front --security-group web")
    cli("server create web --flavor tiny --image debian --port front --wait")
    assert cli.column("port list --long --server web") == ["front"]
    address = cli.json("floating ip create public")["floating_ip_address"]
    cli(f"server add floating ip web {address}")
    assert cli.column("floating ip list --router edge", "Fixed IP Address") == ["10.0.0.50"]
    admin("quota set cli --floating-ips 1")
    assert "quota of 1" in cli.fails("floating ip create public")
    quotas = {row["Resource"]: row["In Use"] for row in cli.json("quota show --network --usage")}
    assert (quotas["ports"], quotas["floating_ips"]) == (3, 1)

    cli(f"floating ip unset {address} --port")
    cli("router unset edge --external-gateway")
    cli(f"floating ip delete {address}")
    cli("server delete web --wait")
    cli("port delete front")
    cli(f"security group rule delete {rule}")
    cli("security group delete web")
    cli("router remove subnet edge lan")
    cli("router delete edge")
    cli("subnet delete lan")
    cli("network delete lan")
    cli("image delete debian")
    admin("project delete cli")


@full_size_only
def test_terraform(admin: Openstack, tmp_path: Path) -> None:
    """`terraform_openstack/main.tf` applies, shows no drift, changes in place, and is destroyed."""
    program, provider = shutil.which("terraform"), shutil.which("terraform-provider-openstack")
    if program is None or provider is None:
        pytest.skip("terraform and terraform-provider-openstack are not on the PATH (see tests/clients/README.md)")
    shutil.copy(HERE / "terraform_openstack/main.tf", tmp_path)
    (tmp_path / "disk.raw").write_bytes(DISK)
    override = f'"terraform-provider-openstack/openstack" = "{Path(provider).parent}"'
    (tmp_path / ".terraformrc").write_text(f"provider_installation {{\n dev_overrides {{\n {override}\n }}\n}}\n")
    cli, settings = member(admin, "tf"), {"HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1", "TF_CLI_ARGS": "-no-color"}
    terraform = partial(run, tmp_path, cli.variables | settings, program)
    terraform("apply", "-auto-approve")
    terraform("plan", "-detailed-exitcode")
    assert "1 added, 10 changed, 0 destroyed" in terraform("apply", "-auto-approve", "-var=stage=2")
    terraform("plan", "-detailed-exitcode", "-var=stage=2")
    terraform("destroy", "-auto-approve", "-var=stage=2")
    admin("project delete tf")


@full_size_only
def test_gophercloud(admin: Openstack, tmp_path: Path) -> None:
    """`gophercloud/main.go` discovers the endpoints, follows pages, and reads back what it has made."""
    source, offline = HERE / "gophercloud", os.environ | {"GOPROXY": "off", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}
    if (
        not shutil.which("go")
        or subprocess.run(["go", "mod", "download"], cwd=source, env=offline, check=False).returncode
    ):
        pytest.skip("Go or gophercloud is not installed (`go mod download` in tests/clients/gophercloud)")
    run(source, offline, "go", "build", "-buildvcs=false", "-o", f"{tmp_path}/client")
    output = run(tmp_path, member(admin, "go").variables | {"OS_DOMAIN_NAME": "Default"}, "./client")
    assert output.splitlines() == ["disk a", "disk b", "lan", "public", "ports: 1", "10.30.0.2"]
    admin("project delete go")

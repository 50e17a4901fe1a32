"""Load balancers on real hosts, without guests: TLS from the upload to the handshake, and Terraform.

The switch is both the client and the member.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import trustme

from ringstead.one_machine.hosts import switch
from tests.clients.test_openstack_networks import run
from tests.ringstead.api.identity.openstack import openstack
from tests.support.balancers import certificate_pem
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800), needs_hosts, full_size_only]

VIP = "10.231.200.9"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestCluster]:
    with GuestCluster(tmp_path_factory.mktemp("balancers") / "data", api=True) as made:
        yield made


@pytest.fixture
def ringstead(cluster: GuestCluster, monkeypatch: pytest.MonkeyPatch) -> Operator:
    monkeypatch.setenv("RINGSTEAD_PROJECT", cluster.credentials["OS_PROJECT_NAME"])
    return Operator(cluster)


def test_tls_with_two_names_and_a_member_that_fails(ringstead: Operator, tmp_path: Path) -> None:
    """A client that knows only the root verifies both chains. Both front ends show the member's state."""
    root = trustme.CA()
    root.cert_pem.write_to_path(tmp_path / "root.pem")
    for name in ("one", "two"):
        root.create_child_ca().issue_cert(f"{name}.test").private_key_and_cert_chain_pem.write_to_path(tmp_path / name)
        ringstead(f"certificate add {name} {tmp_path / name}")
    (tmp_path / "index.html").write_text("hello")

    def fetch(name: str) -> str:
        options = ("--silent", "--fail", "--noproxy", "*", "--max-time", "5", "--cacert", str(tmp_path / "root.pem"))
        curl = ringstead.cluster.host_command(0, "curl", *options, "--resolve", f"{name}:443:{VIP}", f"https://{name}/")
        return subprocess.run(curl, capture_output=True, text=True, check=False).stdout

    ringstead(f"network create outside --pool-network br0 --protection none --subnet 10.231.0.0/16 --range {VIP}-{VIP}")
    member = f"--member {switch.ADDRESS}:8000 --check / --check-every 1"
    ringstead.do(f"load-balancer create web --subnet outside --port 443 --certificate one --certificate two {member}")
    until(lambda: "0 of 1 up" in ringstead("load-balancer list"), "the member is found to be down")
    serve = (sys.executable, "-m", "http.server", "--bind", switch.ADDRESS, "--directory", str(tmp_path), "8000")
    # It ends with the cluster's namespaces.
    subprocess.run(ringstead.cluster.host_command(0, "setsid", "--fork", *serve), check=True, stderr=subprocess.DEVNULL)
    until(lambda: "1 of 1 up" in ringstead("load-balancer list"), "the member is found to be up")
    assert [fetch(f"{name}.test") for name in ("one", "two", "three")] == ["hello", "hello", ""]
    with openstack(tmp_path, ringstead.cluster.credentials) as client:
        tree = json.loads(client("loadbalancer status show web"))["loadbalancer"]
        assert tree["listeners"][0]["pools"][0]["members"][0]["operating_status"] == "ONLINE"
        until(lambda: client.json("loadbalancer stats show web")["bytes_out"], "the traffic is counted")
        assert "host-" in ringstead("load-balancer show web")
        client("loadbalancer set web --disable --wait")
        assert fetch("one.test") == ""
        client("loadbalancer delete web --cascade --wait")


def test_terraform(ringstead: Operator, tmp_path: Path) -> None:
    """`terraform_octavia/main.tf` applies, shows no drift, changes in place, and is destroyed."""
    program, provider = shutil.which("terraform"), shutil.which("terraform-provider-openstack")
    if program is None or provider is None:
        pytest.skip("terraform and terraform-provider-openstack are not on the PATH (see tests/clients/README.md)")
    (tmp_path / "www.pem").write_bytes(certificate_pem())
    ringstead(f"certificate add www {tmp_path}/www.pem")
    shutil.copy(Path(__file__).parents[1] / "clients/terraform_octavia/main.tf", tmp_path)
    override = f'"terraform-provider-openstack/openstack" = "{Path(provider).parent}"'
    (tmp_path / ".terraformrc").write_text(f"provider_installation {{\n dev_overrides {{\n {override}\n }}\n}}\n")
    settings = {"HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1", "TF_CLI_ARGS": "-no-color"}
    terraform = partial(run, tmp_path, ringstead.cluster.credentials | settings, program)
    terraform("apply", "-auto-approve")
    terraform("plan", "-detailed-exitcode")
    assert "0 added, 7 changed, 0 destroyed" in terraform("apply", "-auto-approve", "-var=stage=2")
    terraform("plan", "-detailed-exitcode", "-var=stage=2")
    terraform("destroy", "-auto-approve", "-var=stage=2")
    ringstead("certificate delete www")

"""`openstack stack`, openstacksdk and Terraform's stack resource against a real cluster."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import openstack
import pytest

from tests.support.cluster import TestCluster
from tests.support.guest import built
from tests.support.sizes import full_size_only

OPENSTACK, TERRAFORM = built("orchestration/bin/openstack"), built("terraform")
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900), full_size_only]
TEMPLATE = """\
heat_template_version: 2021-04-16
parameters:
  cidr: {type: string}
resources:
  net: {type: OS::Neutron::Net}
  subnet: {type: OS::Neutron::Subnet, properties: {network: {get_resource: net}, cidr: {get_param: cidr}}}
outputs:
  gateway: {value: {get_attr: [subnet, gateway_ip]}}
"""
OUTER = """\
heat_template_version: 2021-04-16
parameters:
  cidr: {type: string}
resources:
  lan: {type: My::Lan, properties: {cidr: {get_param: cidr}}}
outputs:
  gateway: {value: {get_attr: [lan, gateway]}}
  note: {value: {get_file: note.txt}}
"""
CONFIGURATION = """
terraform {
  required_providers {
    openstack = { source = "registry.terraform.io/terraform-provider-openstack/openstack" }
  }
}
variable "cidr" {}
resource "openstack_orchestration_stack_v1" "lan" {
  name             = "terraformed"
  template_opts    = { Bin = file("lan.yaml") }
  environment_opts = { Bin = "\\n" }
  parameters       = { cidr = var.cidr }
  tags             = ["a", "b"]
  timeout          = 30
}
"""


@pytest.fixture(scope="module")
def login(tmp_path_factory):
    folder = tmp_path_factory.mktemp("stacks")
    cluster = TestCluster(folder / "data", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    try:
        yield {name: value for name, value in cluster.start().credentials.items() if name.startswith("OS_")}
    finally:
        cluster.kill_all()


@pytest.fixture
def start(login, tmp_path):
    """Starts a program in a folder that has lan.yaml."""
    (tmp_path / "lan.yaml").write_text(TEMPLATE)
    own = {**login, "HOME": str(tmp_path), "PATH": os.environ["PATH"], "PYTHONUNBUFFERED": "1"}
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return lambda program, words: subprocess.Popen([program, *words.split()], env=own, cwd=tmp_path, **pipes)


def output(process: subprocess.Popen[str]) -> str:
    printed, errors = process.communicate()
    assert process.returncode == 0, f"{process.args}: {printed}\n{errors}"
    return printed


@pytest.mark.skipif(not OPENSTACK.exists(), reason="run `make build/orchestration/installed`")
def test_the_command_takes_a_stack_through_its_life(start, tmp_path: Path):
    """It sends nested templates, files and environments, and its waiting ends."""

    def stack(words):
        return output(start(OPENSTACK, f"stack {words}"))

    (tmp_path / "outer.yaml").write_text(OUTER)
    (tmp_path / "note.txt").write_text("grüße")
    (tmp_path / "env.yaml").write_text("resource_registry: {My::Lan: lan.yaml}\nparameters: {cidr: 10.1.0.0/24}")
    assert "OS::Neutron::Subnet" in stack("create -t outer.yaml -e env.yaml --dry-run shop -f json")
    assert "CREATE_COMPLETE" in stack("create -t outer.yaml -e env.yaml --wait --poll 1 shop")
    assert stack("output show shop note -f value -c output_value") == "grüße\n"
    update = "update --existing --parameter cidr=10.2.0.0/24 shop"
    preview = json.loads(stack(f"{update} --dry-run --show-nested -f json"))
    assert [each["resource_name"] for each in preview["replaced"]] == ["subnet"]
    with start(OPENSTACK, "stack event list --follow --nested-depth 1 shop") as follower:
        try:
            assert "UPDATE_COMPLETE" in stack(f"{update} --wait")
            assert any("[shop]: UPDATE_COMPLETE" in line for line in follower.stdout)
        finally:
            follower.kill()
    assert sorted(stack("resource list -n 1 shop -f value -c resource_name").split()) == ["lan", "net", "subnet"]
    assert json.loads(stack("resource show shop lan -f json"))["attributes"]["gateway"] == "10.2.0.1"
    assert "CHECK_COMPLETE" in stack("check --wait shop")
    stack("delete --yes --wait shop")
    assert "shop" not in stack("list")


def test_the_sdk_creates_updates_and_deletes(login, tmp_path, monkeypatch):
    """These are the calls of Ansible's module."""
    (file := tmp_path / "lan.yaml").write_text(TEMPLATE)
    for name, value in login.items():
        monkeypatch.setenv(name, value)
    with openstack.connect(load_yaml_config=False) as cloud:
        cloud.create_stack("sdk", tags=["a"], template_file=str(file), wait=True, cidr="10.3.0.0/24")
        assert [each.name for each in cloud.orchestration.stacks(any_tags="a,z", name="sdk")] == ["sdk"]
        stack = cloud.update_stack("sdk", template_file=str(file), wait=True, cidr="10.4.0.0/24")
        assert stack.outputs[0]["output_value"] == "10.4.0.1"
        assert {each.name for each in cloud.orchestration.resources(stack)} == {"net", "subnet"}
        assert cloud.delete_stack("sdk", wait=True)


@pytest.mark.skipif(not (TERRAFORM / "openstack").exists(), reason="run `make build/terraform/openstack`")
def test_terraform_applies_updates_and_destroys(start, tmp_path):
    """The plan after each apply is empty."""

    def tofu(words):
        return output(start(TERRAFORM / "bin/tofu", f"{words} -no-color"))

    (tmp_path / "main.tf").write_text(CONFIGURATION)
    tofu(f"init -plugin-dir={TERRAFORM}/plugins")
    for prefix, change in (("10.5.0", "1 added"), ("10.6.0", "1 changed")):
        (tmp_path / "terraform.tfvars").write_text(f'cidr = "{prefix}.0/24"')
        assert change in tofu("apply -auto-approve")
        tofu("plan -detailed-exitcode")
        assert f'"{prefix}.1"' in tofu("show")
    assert "1 destroyed" in tofu("destroy -auto-approve")

"""Ansible's amazon.aws and Terraform's AWS provider at the EC2 API: the manual's recipes, and the files in `ec2/`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
import trio

from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.requests.images import CreateFlavor
from scheduler.requests.networks import CreateProjectNetwork
from tests.clients.recipes import commands_of, files_of
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_ec2 import Ec2, routed_network
from tests.support.guest import built
from tests.support.model_hosts import model_cloud, model_hosts
from tests.support.sizes import full_size_only

ANSIBLE, TERRAFORM = built("ansible"), built("terraform")
FILES = Path(__file__).parent / "ec2"
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    full_size_only,
    pytest.mark.skipif(not (ANSIBLE.exists() and TERRAFORM.exists()), reason="`make suite NAME=ec2-clients SIZE=full`"),
]


class User:
    """A member of `demo` with a shell. No client is told of any address but the API's."""

    def __init__(self, api: ServedApi, folder: Path, access_key: str, secret_key: str) -> None:
        self.api, self.folder = api, folder
        self.ec2 = Ec2(api.url, access_key, secret_key)
        self._environment = {
            "PATH": f"{folder}:{ANSIBLE}/bin:{os.environ['PATH']}",
            "HOME": str(folder),
            "LC_ALL": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": access_key,
            "AWS_SECRET_ACCESS_KEY": secret_key,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_MAX_ATTEMPTS": "2",
            **dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_EC2"), f"{api.url}/ec2"),
            "TF_CLI_ARGS": "-no-color",
            "TF_CLI_ARGS_init": f"-plugin-dir={TERRAFORM}/plugins",
            **dict.fromkeys(("TF_CLI_ARGS_apply", "TF_CLI_ARGS_destroy"), "-auto-approve"),
        }

    @classmethod
    async def of(cls, api: ServedApi, folder: Path) -> User:
        """With the files of both recipes and an SSH key."""
        made = await api.backend.identity.add_user("demo", "alice")
        (folder / ".ssh").mkdir(parents=True)
        (folder / "terraform").symlink_to(TERRAFORM / "bin/tofu")
        for name, text in (files_of("ec2-clients", "Ansible") | files_of("ec2-clients", "Terraform")).items():
            (folder / name).write_text(text.replace("http://127.0.0.1:8081", api.url))
        user = cls(api, folder, made.access_key, made.secret_key)
        await user.run("ssh-keygen -t ed25519 -N '' -f .ssh/id_ed25519")
        return user

    async def run(self, script: str) -> str:
        """The output of commands that must all succeed."""
        done = await trio.run_process(
            ["bash", "-ec", script],
            env=self._environment,
            cwd=self.folder,
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
        )
        assert done.returncode == 0, done.stdout.decode()[-6000:]
        return done.stdout.decode()

    async def play(self, arguments: str | Path, changed: int) -> None:
        """Run a playbook, in which so many tasks change something."""
        said = await self.run(f"ansible-playbook {arguments}")
        assert f" changed={changed} " in said, said
        assert "Ran out of time" not in said, said

    async def owns_nothing(self) -> None:
        await self.api.cloud.idle()
        assert {each["State"]["Name"] for each in await self.ec2.instances()} == {"terminated"}
        for kind in ("Volumes", "Addresses", "KeyPairs"):
            assert (await self.ec2(f"Describe{kind}"))[kind] == []
        assert [each["GroupName"] for each in (await self.ec2("DescribeSecurityGroups"))["SecurityGroups"]] == [
            "default"
        ]


@pytest.fixture
async def user(tmp_path: Path) -> AsyncIterator[User]:
    """On simulated XCP-ng pools."""
    async with served_api(tmp_path) as api:
        await routed_network(api)
        yield await User.of(api, tmp_path / "home")


async def test_ansible(user: User) -> None:
    """The recipe and later changes do nothing on a second run, the inventory has the instance, and all is deleted."""
    said = await user.run(commands_of("ec2-clients", "Ansible"))
    assert " changed=5 " in said
    assert re.search(r"@role_web:\n.*192\.0\.2\.", said), said
    await user.play("shop.yml", changed=0)
    await user.play(f"{FILES}/more.yml --tags change", changed=6)
    await user.play(f"{FILES}/more.yml --tags change,look", changed=0)
    await user.play(f"{FILES}/more.yml --tags delete", changed=5)
    await user.owns_nothing()


async def test_terraform(user: User) -> None:
    """The plan is empty after each apply, changes replace nothing, and all is destroyed."""
    await user.api.cloud.ask(CreateFlavor("large", 512, 2, 1 << 30))
    shutil.copy(FILES / "more.tf", user.folder)
    await user.run(
        f"export TF_VAR_stage=1\n{commands_of('ec2-clients', 'Terraform')}\nterraform plan -detailed-exitcode"
    )
    said = await user.run("export TF_VAR_stage=2; terraform apply; terraform plan -detailed-exitcode")
    assert "0 added, 7 changed, 0 destroyed" in said, said
    await user.run("TF_VAR_stage=2 terraform destroy")
    await user.owns_nothing()


async def test_security_groups_on_libvirt_hosts(tmp_path: Path) -> None:
    """Both clients replace a new group's egress rules, and find nothing to change afterwards."""
    with model_hosts(2) as hosts:
        async with served_api(tmp_path, make_cloud=partial(model_cloud, hosts)) as api:
            api.cloud.controller.self_service = SelfService(range(100, 103))
            await api.cloud.ask(CreateProjectNetwork("lan", "demo", NewSubnet("10.1.0.0/24")))
            user = await User.of(api, tmp_path / "home")
            for changed in (1, 0):
                await user.play(FILES / "group.yml", changed)
            main = user.folder / "main.tf"
            main.write_text(main.read_text().partition('data "')[0] + (FILES / "group.tf").read_text())
            await user.run("terraform init; terraform apply; terraform plan -detailed-exitcode; terraform destroy")

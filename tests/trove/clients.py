"""What `openstack database` and Terraform are asked to do. Each function raises AssertionError if a step fails."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.support.guest import built
from tests.support.waiting import until

STEP_S_MAX = 1200


@dataclass(frozen=True)
class Project:
    """A member's `OS_` variables, and the IDs of a flavor and a network."""

    login: dict[str, str]
    flavor: str
    network: str
    folder: Path

    def run(self, program: str, words: str, *, fails: bool = False) -> str:
        """The output of a program in `build`."""
        own = {**self.login, "HOME": str(self.folder), "PATH": os.environ["PATH"]}
        command = [built(program), *words.split()]
        done = subprocess.run(
            command, env=own, cwd=self.folder, capture_output=True, text=True, timeout=STEP_S_MAX, check=False
        )
        assert bool(done.returncode) == fails, f"{words}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stderr if fails else done.stdout


def terraform(project: Project) -> None:
    """The four resources are created, leave an empty plan, and are destroyed."""

    def tofu(words: str) -> str:
        return project.run("terraform/bin/tofu", f"{words} -no-color")

    shutil.copy(Path(__file__).with_name("main.tf"), project.folder)
    (project.folder / "terraform.tfvars").write_text(f'flavor = "{project.flavor}"\nnetwork = "{project.network}"\n')
    tofu(f"init -plugin-dir={built('terraform/plugins')}")
    assert "4 added" in tofu("apply -auto-approve")
    tofu("plan -detailed-exitcode")
    assert "4 destroyed" in tofu("destroy -auto-approve")


def openstack(project: Project) -> None:
    """An instance goes through its life, with users, a configuration and a backup."""

    def run(words: str, *, fails: bool = False) -> str:
        return project.run("trove/bin/openstack", words, fails=fails)

    def read(words: str) -> Any:
        return json.loads(run(f"{words} -f json"))

    def reach(status: str, kind: str = "instances", name: str = "shop") -> None:
        """It asks the API itself, because each command costs seconds of CPU."""

        def has_it() -> bool:
            (shown,) = (each for each in client.get(f"/{kind}").json()[kind] if each["name"] == name)
            assert shown["status"] not in ("ERROR", "FAILED"), shown
            return shown["status"] == status

        until(has_it, f"{name} is {status}", poll_s=2, timeout_s=STEP_S_MAX)

    login = project.login
    url = f"{login['OS_AUTH_URL'].partition('/identity')[0]}/database/v1.0/{login['OS_PROJECT_NAME']}"
    client = httpx.Client(
        base_url=url, headers={"X-Auth-Token": read("token issue")["id"]}, timeout=300, trust_env=False
    )
    version = read("datastore show postgresql")["default_version"]
    parameters = read(f"database configuration parameter list {version} --datastore postgresql")
    assert "max_connections" in [each["Name"] for each in parameters]
    create = f"database instance create shop --flavor {project.flavor} --size 1 --nic net-id={project.network}"
    assert "use postgresql" in run(f"{create} --datastore mysql", fails=True)
    assert read(f"{create} --databases shop --users app:secret-one --allowed-cidr 10.9.0.0/16")["status"] == "BUILD"
    reach("ACTIVE")
    shown = read("database instance show shop")
    assert (shown["operating_status"], shown["allowed_cidrs"]) == ("HEALTHY", ["10.9.0.0/16"])

    run("database db create shop orders")
    run("database user create shop clerk secret-two --databases orders")
    run("database user grant access shop clerk shop")
    assert {each["Name"] for each in read("database user show access shop clerk")} == {"orders", "shop"}
    assert {each["Name"] for each in read("database user list shop")} == {"app", "clerk"}
    assert read("database root enable shop")["name"] == "root"

    run('database configuration create tuned {"max_connections":60} --datastore postgresql')
    run("database configuration attach shop tuned")
    reach("RESTART_REQUIRED")
    run("database instance restart shop")
    reach("ACTIVE")

    run("database backup create first --instance shop")
    reach("COMPLETED", "backups", "first")
    run("database instance delete shop")
    assert [each["Name"] for each in read("database backup list")] == ["first"]
    client.close()

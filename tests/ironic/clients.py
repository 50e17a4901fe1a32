"""Tempest and `openstack baremetal`, as an administrator runs them. Each function raises AssertionError if a step fails."""

from __future__ import annotations

import configparser
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.guest import built

WORKER = Path(__file__).parents[1] / "orchestration/worker.py"
STEP_S_MAX = 1500


@dataclass(frozen=True)
class Admin:
    """`login` has the `OS_` variables. `inside` begins the command lines, where the API is in another namespace."""

    login: Mapping[str, str]
    folder: Path
    inside: Sequence[str] = ()

    def _run(self, *command: str | Path, stdin: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        own = {"HOME": str(self.folder), "PATH": os.environ["PATH"], **variables}
        line = [*self.inside, *command]
        return subprocess.run(line, env=own, input=stdin, capture_output=True, text=True, check=False)

    def openstack(self, words: str, *, fails: bool = False) -> str:
        """Its output, or with `fails` its complaint. `words` are split at spaces."""
        login = {name: value for name, value in self.login.items() if name.startswith("OS_")}
        done = self._run(built("ironic/bin/openstack"), *words.split(), **login)
        assert bool(done.returncode) == fails, f"{words}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stderr if fails else done.stdout

    def read(self, words: str) -> Any:
        """The JSON of a command of `openstack baremetal`."""
        return json.loads(self.openstack(f"baremetal {words} -f json"))

    def configure(self, **baremetal: object) -> None:
        """Write tempest.conf. Its scenarios are for an Ironic without Nova."""
        settings = configparser.RawConfigParser()
        timeouts = {f"{step}_timeout": STEP_S_MAX for step in ("active", "inspect", "power", "unprovision")}
        auth = {f"admin_{key}": self.login[f"OS_{key.upper()}"] for key in ("username", "password", "project_name")}
        settings.read_dict(
            {
                "DEFAULT": {"log_dir": self.folder, "log_file": "tempest.log"},
                "oslo_concurrency": {"lock_path": self.folder / "locks"},
                "auth": {**auth, "admin_domain_name": "Default", "tempest_roles": "member"},
                "identity": {
                    "uri_v3": self.login["OS_AUTH_URL"],
                    "ca_certificates_file": self.login.get("OS_CACERT", ""),
                },
                "service_available": {"ironic": True, "nova": False, "glance": True, "neutron": True},
                "compute": {"fixed_network_name": "rack"},
                "network": {"shared_physical_network": True},
                "validation": {"connect_method": "fixed", "ping_timeout": STEP_S_MAX},
                "baremetal": timeouts | baremetal,
            }
        )
        with (self.folder / "tempest.conf").open("w") as file:
            settings.write(file)

    def tempest(self, counts: Mapping[str, int]) -> None:
        """Run classes of the plugin, given as MODULE.CLASS with the number of their tests. All must pass."""
        named = [f"ironic_tempest_plugin.tests.{each}".rpartition(".") for each in counts]
        lines = "".join(json.dumps([module, rf"\.{name}\."]) + "\n" for module, _, name in named)
        command = (built("ironic/bin/python"), "-W", "ignore", "-I", WORKER)
        done = self._run(*command, stdin=lines, TEMPEST_CONFIG_DIR=str(self.folder))
        classes = [json.loads(line) for line in done.stdout.splitlines()]
        wrong = {why[-2500:]: test for each in classes for test, (outcome, why) in each.items() if outcome != "passed"}
        assert not wrong, "\n".join(f"{test}: {why}" for why, test in wrong.items())
        assert [*map(len, classes)] == [*counts.values()], done.stderr[-2500:]


def commands(admin: Admin) -> None:
    """A node goes through its life, with a chassis and a port."""

    def run(words: str, *, fails: bool = False) -> str:
        return admin.openstack(f"baremetal {words}", fails=fails)

    assert len(admin.read("driver list --long")) == 4
    assert "ipmi_address" in run("driver property list ipmi")
    chassis = admin.read("chassis create --description rack-1")["uuid"]
    made = admin.read(f"node create --name one --driver fake-hardware --chassis-uuid {chassis} --property cpus=8")
    assert (made["provision_state"], made["properties"]) == ("enroll", {"cpus": 8})
    port = admin.read(f"port create 52:54:00:00:00:01 --node {made['uuid']}")["uuid"]
    run(f"port set {port} --extra slot=3")
    assert [each["extra"] for each in admin.read("port list --node one --long")] == [{"slot": 3}]
    run("node set one --resource-class big --driver-info ipmi_password=secret --extra row=2")
    assert admin.read("node show one")["driver_info"] == {"ipmi_password": "******"}
    assert "owner cannot be set" in run("node set one --owner demo", fails=True)
    assert "needs it to be available" in run("node deploy one", fails=True)
    for verb in ("manage", "inspect", "provide"):
        run(f"node {verb} one --wait")
    run('node deploy one --wait --config-drive {"user_data":"#!/bin/sh"}')
    run("node reboot one")
    run("node boot device set one disk")
    assert "deploy" in run("node validate one")
    listed = admin.read("node list --provision-state active --resource-class big --limit 0 --fields name power_state")
    assert listed == [{"name": "one", "power_state": "power on"}]
    run("node undeploy one --wait")
    run("node maintenance set one --reason fans")
    assert [each["maintenance_reason"] for each in admin.read("node list --maintenance --long")] == ["fans"]
    run("node delete one")
    run(f"chassis delete {chassis}")

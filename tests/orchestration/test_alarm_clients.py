"""`openstack alarm` against a real cluster, whose alarms reach a real mail server and webhook."""

from __future__ import annotations

import json
import os
import shlex
import subprocess

import pytest

from tests.support.cluster import TestCluster
from tests.support.guest import built
from tests.support.mail_server import mail_server
from tests.support.sizes import full_size_only
from tests.support.webhook import webhook

OPENSTACK = built("orchestration/bin/openstack")
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(900),
    full_size_only,
    pytest.mark.skipif(not OPENSTACK.exists(), reason="run `make build/orchestration/installed`"),
]


@pytest.fixture
def site(tmp_path):
    """A cluster with the server `web`, and the receivers that it allows."""
    cluster = TestCluster(tmp_path / "data", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    (tmp_path / "disk.raw").write_bytes(b"no guest".ljust(1 << 20, b"\0"))
    with mail_server() as inbox, webhook() as hook:
        try:
            cluster.start().stop()
            with (cluster.data / "config/controller.toml").open("a") as settings:
                settings.write(f'alarm_mail_allow = ["*@example.test"]\nalarm_webhook_allow = ["{hook.url}"]\n')
            cluster.start()
            for line in (
                f"notify alerts add mail smtp://127.0.0.1:{inbox.port} --no-tls --from a@example.test --to a@example.test",
                f"image create disk {tmp_path / 'disk.raw'}",
                f"server create web --image disk --flavor small --wait --project {cluster.credentials['OS_PROJECT_NAME']}",
            ):
                cluster.ringstead(*line.split())
            yield cluster, inbox, hook
        finally:
            cluster.kill_all()


def test_alarms_of_the_command_fire(site, tmp_path):
    """One fires on measured load, and one when the server stops."""
    cluster, inbox, hook = site
    own = {name: value for name, value in cluster.credentials.items() if name.startswith("OS_")}
    own |= {"HOME": str(tmp_path), "PATH": os.environ["PATH"]}

    def openstack(line):
        done = subprocess.run([OPENSTACK, *shlex.split(line)], env=own, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout) if "-f json" in line else done.stdout

    openstack(
        "alarm create --name busy --type gnocchi_resources_threshold --resource-type instance --resource-id web "
        "--metric cpu_util --aggregation-method mean --comparison-operator ge --threshold 200 --granularity 30 "
        f"--time-constraint 'name=always;start=0 * * * *;duration=3600;timezone=Europe/Paris' --alarm-action {hook.url}"
    )
    busy = openstack("alarm update busy --comparison-operator lt -f json")
    openstack(
        "alarm create --name off --type event --event-type compute.instance.power_off.end "
        "--query traits.name=string::web --alarm-action mailto:ops@example.test"
    )
    assert hook.messages.get(timeout=120)["alarm_id"] == busy["alarm_id"]
    openstack("server stop web")
    while (mail := inbox.mails.get(timeout=120))["To"] != "ops@example.test":
        pass
    assert "compute.instance.power_off.end of web" in mail.get_content()
    assert "cpu_util was below 200 %" in openstack(f"alarm-history show {busy['alarm_id']}")
    assert len(openstack("alarm-history search --query type=creation -f json")) == 2
    openstack("alarm state set off --state ok")
    assert [each["state"] for each in openstack("alarm list --query type=event -f json")] == ["ok"]
    openstack("alarm delete off")

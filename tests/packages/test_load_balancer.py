"""The HAProxy example in front of three real nodes. Only addresses, file names and the user are this test's."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import boto3
import botocore.config
import pytest
import requests
import swiftclient
import trustme

from ringstead.one_machine.up import parse_exports
from tests.support.cluster import free_port
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif("RINGSTEAD_PACKAGES" not in os.environ, reason="takes minutes; set RINGSTEAD_PACKAGES"),
    pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy"),
]
EXAMPLE = Path(__file__).parents[2] / "packaging" / "haproxy" / "haproxy.cfg"


def test_clients_do_not_notice_a_stopped_node(tmp_path: Path) -> None:
    """S3 and Swift work through TLS without retries, before and after the first node stops; its controller fails over."""

    def node(number: int, *words: object) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"RINGSTEAD_NODE": str(tmp_path / f"n{number}" / "node.toml")}
        command = [sys.executable, "-m", "ringstead", *map(str, words)]
        return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=False)

    def add(number: int, *words: str) -> dict:
        (disk := tmp_path / f"disk{number}").mkdir()
        stack.callback(node, number, "node", "stop")
        place = ("--address", f"127.0.0.1{number}", "--zone", f"z{number}", "--workers", 1, "--allow-folders")
        controller = ("--controller", "--set", "controller.failover=automatic") if number < 3 else ()
        return json.loads(node(number, "node", *words, *place, *controller, "--json", disk).stdout)

    with ExitStack() as stack:
        first = add(1, "init")
        for number, token in enumerate(first["tokens"], 2):
            add(number, "join", token)
        node(1, "node", "apply", "--yes").check_returncode()
        node(1, "node", "may-stop", "--wait", 600).check_returncode()
        url, ca = start_haproxy(stack, tmp_path, first["ca"])
        values = parse_exports(Path(first["state"], "credentials.env").read_text())
        s3 = boto3.Session(values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"], None, "us-east-1").client(
            "s3", endpoint_url=url, verify=ca, config=botocore.config.Config(retries={"total_max_attempts": 1})
        )
        swift = swiftclient.Connection(f"{url}/auth/v1.0", values["ST_USER"], values["ST_KEY"], cacert=ca, retries=0)
        assert swift.get_auth()[0].startswith(url)
        s3.create_bucket(Bucket="photos")
        for turn in range(12):
            if turn == 6:
                node(1, "node", "stop").check_returncode()
            key, data = f"a//ü +%{turn}", os.urandom(2_000_000)
            s3.put_object(Bucket="photos", Key=key, Body=data, Metadata={"with_under.score": "1"})
            assert swift.get_object("photos", key)[1] == data
        until(lambda: "controller is active" in node(2, "controller", "status").stdout, lambda: "no failover")


def start_haproxy(stack: ExitStack, folder: Path, cluster_ca: str) -> tuple[str, str]:
    """Its URL and the file of its authority."""
    address, authority, ca = f"127.0.0.1:{free_port()}", trustme.CA(), str(folder / "ca.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "store.example.com.pem")
    shutil.copy(cluster_ca, folder / "ringstead-ca.pem")
    text = re.sub(r"(user|group) haproxy", "", EXAMPLE.read_text()).replace("/etc/haproxy", str(folder))
    (folder / "haproxy.cfg").write_text(text.replace(":443", address).replace("192.0.2.", "127.0.0."))
    stack.callback(stack.enter_context(subprocess.Popen(["haproxy", "-n", "100", "-f", folder / "haproxy.cfg"])).kill)

    def answers() -> bool:
        with suppress(requests.ConnectionError):
            return requests.get(f"https://{address}/healthcheck", verify=ca).ok
        return False

    until(answers, lambda: "HAProxy does not answer")
    return f"https://{address}", ca

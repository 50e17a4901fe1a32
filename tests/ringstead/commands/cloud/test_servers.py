"""The scheduler as an operator has it: `ringstead up` with its simulated pools, driven through the command line alone.

Tests that kill or empty something have a cluster of their own. The tests of bad input share one, and leave it as it was.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import ssl
import subprocess
import sys
import threading
import tomllib
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import click
import pytest

from ringstead.cli import cli
from ringstead.commands.cloud import client
from ringstead.errors import RingsteadError
from tests.support.cluster import TestCluster
from tests.support.live_files import read_files
from tests.support.waiting import until
from tests.support.xensim import running_xensim

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

IMAGE_BYTES = 2_000_000
COMMAND_TIMEOUT_S = 240.0


class Cloud:
    """A cluster with a controller and three simulated pools, and the command line to it."""

    def __init__(self, cluster: TestCluster) -> None:
        self.cluster = cluster

    def run(self, *words: str, check: bool = True, environment: dict[str, str] | None = None) -> Any:
        """`ringstead WORDS --json`; what it answers."""
        done = self.raw(*words, "--json", environment=environment)
        assert not check or done.returncode == 0, f"{words}: {done.stderr}{self.cluster.logs()}"
        return json.loads(done.stdout) if done.stdout else {}

    def raw(self, *words: str, environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """`ringstead WORDS`, as it is."""
        command = [sys.executable, "-m", "ringstead", *words, "--data", str(self.cluster.data)]
        return subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            env={**os.environ, **(environment or {})},
            stdin=subprocess.DEVNULL,
            check=False,
        )

    def raw_ring(self, *words: str) -> subprocess.CompletedProcess[str]:
        """`ringstead ring` on the cluster's topology file."""
        command = [sys.executable, "-m", "ringstead", "ring", "--file", str(self.cluster.data / "ring.toml"), *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=True)

    def refused(self, *words: str, environment: dict[str, str] | None = None) -> str:
        """What a command that does not work says: one line, and no trace-back."""
        done = self.raw(*words, environment=environment)
        assert done.returncode in (1, 2), done
        lines = [line for line in done.stderr.splitlines() if line.startswith("ringstead: ")]
        assert len(lines) == 1, done.stderr
        assert "Traceback" not in done.stderr
        return lines[0]

    def refusal(self, *words: str, environment: dict[str, str] | None = None) -> str:
        """What a command that does not work says, called in this process: the same code, without the start of one."""
        refused = pytest.raises((RingsteadError, click.ClickException))
        with contextlib.redirect_stdout(io.StringIO()), pytest.MonkeyPatch.context() as patch, refused as caught:
            for name, value in (environment or {}).items():
                patch.setenv(name, value)
            cli.main([*words, "--data", str(self.cluster.data)], standalone_mode=False)
        error = caught.value
        return error.format_message() if isinstance(error, click.ClickException) else str(error)

    def server(self, name: str) -> Any:
        """A server as it is now."""
        return self.run("server", "show", name)

    def simulator(self, path: str, method: str = "GET") -> Any:
        """Ask the simulator's control interface: for faults, and for what the pools really hold."""
        port = tomllib.loads((self.cluster.data / "cluster.toml").read_text())["xen_port"]
        request = urllib.request.Request(f"http://127.0.0.1:{port}/_sim/{path}", method=method)
        with urllib.request.urlopen(request, timeout=20) as response:
            return json.loads(response.read())


@contextmanager
def running_cloud(folder: Path) -> Iterator[Cloud]:
    """A small cluster with an image in it."""
    cluster = TestCluster(folder / "data", "--zones", "3", "--devices-per-zone", "1", "--workers", "1", xen=True)
    try:
        cluster.start().wait_ready()
        (folder / "disk.raw").write_bytes(os.urandom(IMAGE_BYTES))
        made = Cloud(cluster)
        made.run("image", "create", "debian", str(folder / "disk.raw"))
        _until_pools_are_up(made)
        yield made
    finally:
        cluster.stop()


@pytest.fixture
def own_cloud(tmp_path: Path) -> Iterator[Cloud]:
    """One without servers, for a single test."""
    with running_cloud(tmp_path) as made:
        yield made


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    """One with the server `web1` in pool1, to which the volume `data` is attached."""
    with running_cloud(tmp_path_factory.mktemp("cloud")) as made:
        made.run("server", "create", "web1", "--flavor", "tiny", "--image", "debian", "--zone", "z1", "--wait")
        made.run("volume", "create", "data", "--size", "1G", "--near", "web1", "--wait")
        made.run("volume", "attach", "data", "web1", "--wait")
        yield made


def _until_pools_are_up(cloud: Cloud) -> None:
    """The controller enters the simulator's pools soon after the start. A pool is up before its hosts take servers."""
    until(lambda: [host["state"] for host in cloud.run("host", "list")] == ["up"] * 9, cloud.cluster.logs)
    assert [(pool["state"], pool["hosts"]) for pool in cloud.run("pool", "list")] == [("up", 3)] * 3


def test_the_demonstration(own_cloud: Cloud) -> None:
    """What the scheduler is for, from an uploaded image to an emptied zone, and at the end all is as it is recorded."""
    cloud = own_cloud
    # A server from the image into each zone.
    for zone in (1, 2, 3):
        made = cloud.run(
            "server", "create", f"web{zone}", "--flavor", "tiny", "--image", "debian", "--zone", f"z{zone}", "--wait"
        )
        assert (made["server"]["state"], made["server"]["zone"]) == ("active", f"r1z{zone}")

    # Three that must be apart: by the ring each is in a zone of its own.
    cloud.run("server", "group", "create", "trio", "--policy", "anti-affinity")
    for number in (1, 2, 3):
        cloud.run(
            "server", "create", f"db{number}", "--flavor", "tiny", "--image", "debian", "--group", "trio", "--wait"
        )
    members = [cloud.server(f"db{number}") for number in (1, 2, 3)]
    assert len({member["host"] for member in members}) == 3
    assert len({member["zone"] for member in members}) == 3

    # A volume, attached while the server runs. It has to come from another pool.
    cloud.run("volume", "create", "data", "--size", "1G", "--near", "web3", "--wait")
    attached = cloud.run("volume", "attach", "data", "web1", "--move", "--wait")["volume"]
    assert (attached["state"], attached["server"]) == ("in-use", "web1")

    # The server moves while it runs, with its disk and its volume, to a pool that shares no storage with its own.
    before = cloud.server("web1")
    cloud.run("server", "migrate", "web1", "--zone", "z2", "--wait")
    after = cloud.server("web1")
    assert (before["zone"], after["zone"], after["state"]) == ("r1z1", "r1z2", "active")
    assert before["pool"] != after["pool"]
    cloud.run("server", "pause", "web1", "--wait")  # its new pool knows it by now
    cloud.run("server", "resume", "web1", "--wait")
    assert cloud.run("volume", "show", "data")["zone"] == "r1z2"

    # A host dies; its servers are started elsewhere in the pool, where their disks are.
    victim = _slave_with_a_server(cloud)
    lost = [server["name"] for server in cloud.run("server", "list") if server["host"] == victim]
    cloud.simulator(f"hosts/{victim}/kill", "POST")
    cloud.run("host", "evacuate", victim, "--wait")
    for name in lost:
        server = cloud.server(name)
        assert server["state"] == "active"
        assert server["host"] != victim
    assert {server["zone"] for server in (cloud.server(name) for name in lost)} <= {f"r1z{victim[4]}"}

    # A zone is emptied of all that runs there.
    held = cloud.run("zone", "show", "z3")["compute"]["servers"]
    assert held
    cloud.run("zone", "drain", "z3", "--wait")
    assert cloud.run("zone", "show", "z3")["compute"]["servers"] == []
    states = {server["name"]: (server["state"], server["zone"]) for server in cloud.run("server", "list")}
    assert all(state == "active" and zone != "r1z3" for state, zone in states.values()), states
    assert len({cloud.server(f"db{number}")["host"] for number in (1, 2, 3)}) == 3

    # Hosts and SRs stand in the one topology, in the zones that the disks are in.
    devices = json.loads(cloud.raw_ring("--json").stdout)["devices"]
    zones = {kind: {device["zone"] for device in devices if device["kind"] == kind} for kind in ("disk", "host", "sr")}
    assert zones == {"disk": {1, 2, 3}, "host": {1, 2, 3}, "sr": {1, 2, 3}}

    # And all is as it is recorded.
    assert cloud.run("reconcile")["differences"] == []


def _slave_with_a_server(cloud: Cloud) -> str:
    """A host that is not its pool's master and has a running server; one is moved there if need be."""
    masters = {host["name"] for pool in cloud.simulator("")["pools"] for host in pool["hosts"] if host["master"]}
    for server in cloud.run("server", "list"):
        if server["host"] not in masters:
            return str(server["host"])
    pool = cloud.server("web2")["pool"]
    cloud.run("server", "migrate", "web2", "--host", f"{pool}-h3", "--wait")
    return f"{pool}-h3"


def test_a_killed_controller_carries_on(own_cloud: Cloud) -> None:
    """kill -9 of the controller in the middle of a build, a move and a deletion: each is finished by the next process."""
    cloud = own_cloud
    spec = ("--flavor", "tiny", "--image", "debian", "--zone", "z1")
    for words in (
        ("server", "create", "phoenix", *spec),
        ("server", "migrate", "phoenix", "--zone", "z2"),
        ("server", "delete", "phoenix"),
    ):
        task = cloud.run(*words)["task"]
        cloud.cluster.kill("controller")
        cloud.cluster.wait_ready()
        assert cloud.run("task", "wait", str(task))["state"] == "done", words
        if "delete" not in words:
            assert cloud.server("phoenix")["state"] == "active"
    assert "phoenix" not in {server["name"] for server in cloud.run("server", "list")}
    assert cloud.run("reconcile")["differences"] == []


def test_the_object_store_does_without_a_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With records that cannot be read no controller starts; the store is up all the same, and commands say why."""
    monkeypatch.setattr(client, "CONNECT_TIMEOUT_S", 2.0)
    data = tmp_path / "data"
    (data / "scheduler").mkdir(parents=True)
    (data / "scheduler" / "controller.db").write_bytes(os.urandom(9000))
    cluster = TestCluster(data, "--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True).start()
    try:
        with urllib.request.urlopen(f"{cluster.endpoint}/healthcheck", timeout=20) as response:
            assert response.status == 200
        until((data / "logs" / "controller.err").read_text, "the controller says why it ends")
        refusal = Cloud(cluster).refusal("server", "list")
        assert "the controller does not start: " in refusal
        assert refusal.partition(" does not start: ")[2] in cluster.ringstead("status", check=False).stdout
    finally:
        cluster.stop()


# ------------------------------------------------------------------------------------------------------------- bad input


def test_what_makes_no_sense_is_one_clear_line(cloud: Cloud) -> None:
    """Unknown things, impossible sizes and names of every kind are answered with a sentence, and nothing is claimed."""
    before = cloud.run("host", "list")
    spec = ("--flavor", "tiny", "--image", "debian")
    for words, said in (
        (("server", "create", "x", "--flavor", "huge", "--image", "debian"), "there is no flavor 'huge'"),
        (("server", "create", "x", "--flavor", "tiny", "--image", "windows"), "there is no image 'windows'"),
        (("server", "create", "x", "--flavor", "tiny"), "from an image or from a template"),
        (("server", "create", "x", *spec, "--zone", "z9"), "there is no availability zone z9; there are z1"),
        (("server", "create", "x", *spec, "--zone", "mars"), "'mars' is not a zone"),
        (("server", "create", "x", *spec, "--group", "none"), "there is no server group 'none'"),
        (("server", "create", "x", *spec, "--disk", "1K"), "does not fit in 1024"),
        (("server", "create", "x", *spec, "--disk", "9000T"), "is outside 1 MiB"),
        (("server", "create", "x", *spec, "--disk", "much"), "is not a size"),
        (("server", "create", "x", *spec, "--volume", "none"), "there is no volume 'none'"),
        (("server", "create", "x", *spec, "--require", "a", "--forbid", "a"), "both required and forbidden"),
        (("server", "create", "", *spec), "is empty"),
        (("server", "create", " x", *spec), "begins or ends with a space"),
        (("server", "create", "x\ny", *spec), "cannot be printed"),
        (("server", "create", "a/b", *spec), "holds a slash"),
        (("server", "create", "x" * 64, *spec), "longer than 63"),
        (("server", "create", "web1", *spec), "there is a server 'web1' already"),
        (("server", "show", "' OR 1=1 --"), "there is no server"),
        (("server", "start", "web1"), "is active; this needs one that is stopped"),
        (("server", "migrate", "web1", "--host", "nowhere"), "there is no host 'nowhere'"),
        (("server", "delete", "nobody"), "there is no server 'nobody'"),
        (("volume", "create", "v"), "a volume needs a --size"),
        (("volume", "create", "v", "--size", "0"), "is outside 1 MiB"),
        (("volume", "attach", "data", "web1"), "is in-use; this needs one that is available"),
        (("volume", "delete", "data"), "detach it first"),
        (("volume", "extend", "data", "1M"), "is in-use"),
        (("flavor", "create", "f", "--memory", "0", "--vcpus", "1", "--disk", "1G"), "outside 1.."),
        (("flavor", "create", "f", "--memory", "1G", "--vcpus", "100000", "--disk", "1G"), "outside 1..128"),
        (("flavor", "create", "f", "--memory", "1000", "--vcpus", "1", "--disk", "1G"), "not a whole number of MiB"),
        (("flavor", "create", "tiny", "--memory", "1G", "--vcpus", "1", "--disk", "1G"), "already"),
        (("image", "create", "debian", __file__), "there is an image 'debian' already"),
        (("image", "create", "i", __file__, "--format", "vhd"), "not VHD"),
        (("image", "create", "i"), "give a FILE, or --server"),
        (("zone", "show", "z9"), "no availability zone"),
        (("quota", "--servers", "-5"), "a quota is a number, or -1"),
        (("task", "wait", "99999999"), "there is no task"),
    ):
        assert said in cloud.refusal(*words), words
    assert cloud.run("host", "list") == before
    assert {server["name"] for server in cloud.run("server", "list")} == {"web1"}


def test_a_server_that_fits_nowhere_fails_and_leaves_nothing(cloud: Cloud) -> None:
    """Too large for every host, or over the project's quota: the command itself says so, and nothing is there afterwards."""
    before = cloud.run("host", "list")
    cloud.run("flavor", "create", "giant", "--memory", "1T", "--vcpus", "1", "--disk", "1G")
    said = cloud.refused("server", "create", "giant", "--flavor", "giant", "--image", "debian")
    assert "no host can take server" in said
    assert "memory" in said
    misspelt = cloud.raw("quota", "--project", "admni", "--servers", "5")
    assert (misspelt.returncode, "there is no project admni" in misspelt.stderr) == (0, True)
    assert "did you mean admin?" in misspelt.stderr
    assert cloud.raw("quota", "--project", "admin").stderr == ""
    cloud.run("quota", "--project", "poor", "--servers", "0")
    spec = ("--flavor", "tiny", "--image", "debian", "--project", "poor")
    assert "quota" in cloud.refused("server", "create", "one-too-many", *spec)
    limits = cloud.run("quota", "--project", "poor", "--volumes", "0", "--security-groups", "0")["quota"]
    assert (limits["servers"], limits["security_groups"], limits["ports"]) == (0, 0, None)
    assert "quota of 0" in cloud.refused("security-group", "create", "web", "--project", "poor")
    assert "quota" in cloud.refused("volume", "create", "huge", "--size", "1G", "--project", "poor")
    assert cloud.run("host", "list") == before
    assert not {"giant", "one-too-many"} & {server["name"] for server in cloud.run("server", "list")}
    assert "huge" not in {volume["name"] for volume in cloud.run("volume", "list")}


def test_pools_that_cannot_be_used_are_refused(cloud: Cloud) -> None:
    """A wrong password, a certificate that nobody vouches for, nobody there, nonsense: a sentence, and nothing is added."""
    url = cloud.run("pool", "list")[0]["url"]
    password = {"RINGSTEAD_POOL_PASSWORD": "wr0ng-pa55word"}
    right = {"RINGSTEAD_POOL_PASSWORD": "root"}
    add = ("pool", "add", "other")
    with _nonsense() as nonsense, running_xensim("--tls", "--hosts", "1", "--address", "127.0.1.1") as tls:
        for words, environment, said in (
            ((*add, url, "--zone", "z1"), password, "password"),
            ((*add, url, "--zone", "z1"), right, "which already exists"),
            ((*add, url, "--zone", "mars"), right, "'mars' is not a zone"),
            ((*add, "http://127.0.1.9:1", "--zone", "z1"), right, "cannot connect"),
            ((*add, "ftp://127.0.0.1", "--zone", "z1"), right, "is not the address"),
            ((*add, nonsense, "--zone", "z1"), right, "is not a Xen pool"),
            ((*add, tls.urls[0], "--zone", "z1"), right, "certificate"),
            ((*add, tls.urls[0], "--zone", "z1", "--fingerprint", "00" * 32), right, "certificate"),
            ((*add, tls.urls[0], "--zone", "z1", "--fingerprint", "zz"), right, "fingerprint"),
            (("pool", "add", "pool1", url, "--zone", "z1"), right, "there is a pool 'pool1' already"),
            ((*add, url, "--zone", "z1"), {}, "RINGSTEAD_POOL_PASSWORD"),
            (("pool", "remove", "pool1"), {}, "drain or delete them first"),
        ):
            line = cloud.refusal(*words, environment=environment)
            assert said.lower() in line.lower(), (words, line)
        assert len(cloud.run("pool", "list")) == 3
        # Rightly trusted, it is added; with nothing on it it can be forgotten again.
        assert tls.certificate is not None
        cloud.run(*add, tls.urls[0], "--zone", "z1", "--ca-file", tls.certificate, environment=right)
        assert [pool["state"] for pool in cloud.run("pool", "list")] == ["up"] * 4
        cloud.run("pool", "remove", "other")
    assert all(pool["state"] == "up" for pool in cloud.run("pool", "list"))


def test_a_pools_login_is_changed(cloud: Cloud, tmp_path: Path) -> None:
    """Added with openssl's line for the master alone; each option of `pool set` is tried before it is stored."""
    change = ("pool", "set", "other")
    with running_xensim("--tls", "--hosts", "2", "--address", "127.0.1.1") as tls:
        pem = ssl.get_server_certificate(("127.0.1.1", int(tls.urls[0].rpartition(":")[2])))
        line = f"sha256 Fingerprint={hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).digest().hex(':').upper()}\r\n"
        add = ("pool", "add", "other", tls.urls[0], "--zone", "z1", "--fingerprint", line)
        cloud.run(*add, environment={"RINGSTEAD_POOL_PASSWORD": "root"})
        tls.control("POST", "/users", {"name": "root", "password": "second"})
        tls.control("POST", "/users", {"name": "ann", "password": "third", "role": "pool-admin"})
        for words, said in (
            (change, "nothing to set"),
            ((*change, "--password"), "RINGSTEAD_POOL_PASSWORD"),
            ((*change, "--system-ca", "--insecure"), "give only one of"),
            ((*change, "--url", tls.urls[1]), "rejects user 'root'"),
        ):
            assert said in cloud.refusal(*words)
        cloud.run(*change, environment={"RINGSTEAD_POOL_PASSWORD": "second"})
        cloud.run(*change, "--url", tls.urls[1])
        (tmp_path / "password").write_text("third\n")
        login = ("--user", "ann", "--password-file", str(tmp_path / "password"))
        found = cloud.run(*change, *login, "--ca-file", str(tls.certificate))["pool"]
        assert (found["state"], found["url"], found["user"]) == ("up", tls.urls[1], "ann")
        assert found["verify"] == f"ca:{tls.certificate}"
        assert [host["state"] for host in cloud.run("host", "list") if host["pool"] == "other"] == ["up", "up"]
        cloud.run("pool", "remove", "other")


def test_no_password_is_to_be_found(cloud: Cloud) -> None:
    """Pools' passwords are in no log, no answer, no process's arguments, and not readable in what is on disk."""
    secret, url = "wr0ng-pa55word", cloud.run("pool", "list")[0]["url"]
    assert secret not in cloud.refused(
        "pool", "add", "other", url, "--zone", "z1", environment={"RINGSTEAD_POOL_PASSWORD": secret}
    )
    texts = [path.read_text(errors="replace") for path in (cloud.cluster.data / "logs").iterdir()]
    texts += [Path(f"/proc/{process.pid}/cmdline").read_text() for process in cloud.cluster.processes() if process.pid]
    texts += [cloud.raw("pool", "list", "--json").stdout]
    texts += [content.decode("latin-1") for _, content in read_files(cloud.cluster.data / "scheduler")]
    assert not any(secret in text for text in texts)
    for path in (cloud.cluster.data / "scheduler").iterdir():
        with suppress(FileNotFoundError):  # a journal or temporary file
            assert path.stat().st_mode & 0o077 == 0, path


@contextmanager
def _nonsense() -> Iterator[str]:
    """Something that listens and answers what no pool would."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"<html>It works!</html>")

        do_GET = do_HEAD = do_POST  # noqa: N815 (http.server's names)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002 (http.server's name)
            """Not to be heard."""

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()

"""python-swiftclient's command sets up container sync between two real clusters."""

import os
import subprocess
import sys

from ringstead.cli import cli
from tests.support.bodies import some_bytes
from tests.support.command_line import call
from tests.support.waiting import until


def test_two_clusters_sync_both_ways(make_cluster, monkeypatch, tmp_path):
    """A segmented upload at one site is downloaded at the other, and its deletion there comes back."""
    a, b = (make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1") for _ in range(2))

    def swift(site, words):
        login = {name: value for name, value in site.credentials.items() if name.startswith("ST_")}
        command = [sys.executable, "-m", "swiftclient.shell", *words.split()]
        done = subprocess.run(
            command, env=os.environ | login, cwd=tmp_path, capture_output=True, timeout=60, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    for site, other in ((a, b), (b, a)):
        monkeypatch.setenv("RINGSTEAD_REMOTE_ACCESS_KEY", other.credentials["AWS_ACCESS_KEY_ID"])
        monkeypatch.setenv("RINGSTEAD_REMOTE_SECRET_KEY", other.credentials["AWS_SECRET_ACCESS_KEY"])
        assert call(cli, ["remote", "add", "far", other.endpoint, "--data", str(site.data)]).code == 0
    to = f"//ringstead/far/AUTH_{a.credentials['ST_USER'].partition(':')[0]}/My_Photos"
    swift(b, "post -k secret My_Photos")
    for site in (a, b):
        swift(site, f"post -k secret -t {to} My_Photos")
    assert f"Sync To: {to}".encode() in swift(a, "stat My_Photos")

    (tmp_path / "film").write_bytes(film := some_bytes(300_000))
    swift(a, "upload --use-slo --segment-size 100000 My_Photos film")
    until(lambda: swift(b, "list My_Photos"), a.logs)
    assert swift(b, "download My_Photos film -o -") == film
    swift(b, "delete My_Photos film")
    until(lambda: not swift(a, "list My_Photos"), b.logs)

"""A real guest comes back at another site."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.two_sites import add_remote, destroy

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]


@pytest.mark.timeout(1500)
def test_a_file_in_a_guest_outlives_its_site(tmp_path: Path) -> None:
    """After a drill and a failover to a site without the image, it is read over SSH with the owner's key."""
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)

    def ssh(site: Operator, command: str) -> str:
        return site.cluster.run("server", "ssh", "web", "--identity", str(key), "--user", "root", "--", command).stdout

    with GuestCluster(tmp_path / "a") as first, GuestCluster(tmp_path / "b") as second:
        a, b = Operator(first), Operator(second)
        add_remote(a, "site-b", b)
        paper = tmp_path / "recovery-key"
        paper.write_text(re.search(r"RK1\S+", a("backup replicate --to site-b/vault --create"))[0])
        first.add_demo_image()
        a.do(f"server create web --flavor demo --image demo --ssh-key {key}.pub")
        ssh(a, "echo written at the first site >/root/note; sync")
        a.do("backup create web --name monday", "backup replicate")
        a("backup compare")
        b("project add drill")
        b("network create island --project drill --overlay --subnet 10.99.0.0/24")
        b(f"backup recover --from vault --into-project drill --of web --newest --recovery-key-file {paper}")
        b.do("backup restore monday --new-server web --project drill --network island")
        b.do("server delete web --project drill", "backup delete monday --project drill")
        destroy(a)

        b("backup recover --from vault --same-projects --newest")
        b.do("backup restore monday --new-server web")
        assert ssh(b, "cat /root/note").strip() == "written at the first site"

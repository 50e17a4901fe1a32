"""Three machines become a cluster, and outlive the first of them."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.nodes.checker import Checker
from tests.nodes.site import QUICK, open_site, tokens_in, until
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_three_nodes_store_over_tls_and_outlive_the_first(tmp_path: Path) -> None:
    """Nothing moves without approval; afterwards data and node management survive kill -9 of the first node."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        tokens = one.init(one.disk(), "--no-controller", *QUICK)
        checker = Checker(site.client, one.credentials(), [one.endpoint])
        checker.store_first()
        two.join(tokens[0], "z2", two.disk())
        disk = three.disk()
        assert "was used or has expired" in three.join(tokens[0], "z3", disk, code=1)
        three.join(tokens[1], "z3", disk)
        assert "Copies of everything: 1 -> 3" in two.run("node", "apply", code=1)
        assert "Copies of everything: 1 -> 3" in two.run("node", "apply", "--yes", "--wait")
        three.run("node", "may-stop", "n1", "--wait", "300")
        one.kill()
        checker.verify(three.endpoint)
        until(lambda: tokens_in(two.run("node", "replace", "n1", code=None)))


@full_size_only
def test_four_commands_with_the_defaults(tmp_path: Path) -> None:
    """init, join, join and apply are all that it takes to store an object on three machines, and any may be lost."""
    with open_site(tmp_path, 3) as site:
        one, *others = site.hosts
        began_s = time.monotonic()
        tokens = tokens_in(one.run("node", "init", "--address", one.address, "--zone", "z1", one.disk()))
        for host, token, zone in zip(others, tokens, ("z2", "z3"), strict=True):
            host.run("node", "join", token, "--address", host.address, "--zone", zone, host.disk())
        one.run("node", "apply", "--yes")
        checker = Checker(site.client, one.credentials(), [host.endpoint for host in site.hosts])
        checker.store_first()
        print(f"first objects after {time.monotonic() - began_s:.0f} s")
        one.until_well()
        print(f"three copies after {time.monotonic() - began_s:.0f} s")
        checker.verify(others[0].endpoint)
        assert one.run("node", "list").count("in use") == 3
        assert "admin" in others[0].run("user", "list")
        one.run("flavor", "list")
        assert "tiny" in others[0].run("flavor", "list")
        assert "node apply" in one.run("rebalance", "start", code=2)

        one.run("flavor", "create", "kept", "--memory", "1G", "--vcpus", "1", "--disk", "1G")
        created_s = time.monotonic()
        until(lambda: time.monotonic() - created_s > one.json("controller", "status")["lag_s"])
        one.kill()
        advice = others[0].run("node", "replace", "n1")
        assert "--zone z1 --controller DISK" in advice
        new = one.reinstalled()
        new.join(*tokens_in(advice), "z1", "--controller", new.disk())
        new.run("node", "apply", "--yes")
        new.run("controller", "promote")
        assert "kept" in new.run("flavor", "list")
        checker.verify(new.endpoint)


@full_size_only
def test_the_trial_in_the_manual_works_when_copied(tmp_path: Path) -> None:
    """Its lines, given to a shell, make three nodes that hold data."""
    page = (Path(__file__).parents[2] / "docs/start/cluster.md").read_text()
    section = page.partition("## Try it on one machine")[2].partition("\n## ")[0]
    *lines, stop = (line for line in section.splitlines() if line.startswith("    "))
    script = "\n".join([f"PATH={Path(sys.executable).parent}:$PATH", f"trap '{stop}' EXIT", *lines])
    done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    print(done.stdout)
    assert (done.returncode, done.stdout.count(" up ")) == (0, 3), done.stderr

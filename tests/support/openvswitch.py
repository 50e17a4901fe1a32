"""A simulated host's switch, rebuilt in Debian's Open vSwitch and driven by XCP-ng's plugin and xapi's lock script.

Both programs come from checkouts outside the repository, which two variables name. The switch has dummy ports and runs in
a network namespace of its own: `ofproto/trace` says what it would do, and no packet is sent.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.packets import Packet
from scheduler.xensim.model.pool import Pool
from tests.support.waiting import until

PLUGINS, XEN_API = (os.environ.get(name, "") for name in ("RINGSTEAD_XAPI_PLUGINS", "RINGSTEAD_XEN_API"))
PATH = f"{os.environ['PATH']}:/usr/sbin"

# The plugin is written for Python 2, where a program's output is text. Its log would go to /var/log.
_RUN_PLUGIN = """
import functools, json, logging, runpy, subprocess, sys, types
class Failure(Exception):
    def __init__(self, code, params):
        self.params = [code, *params]
def dispatch(functions):
    try:
        print(json.dumps({"answer": functions[sys.argv[2]](None, json.loads(sys.argv[3]))}))
    except Failure as failure:
        print(json.dumps({"failure": failure.params}))
sys.modules["XenAPIPlugin"] = types.SimpleNamespace(Failure=Failure, dispatch=dispatch)
subprocess.Popen = functools.partial(subprocess.Popen, text=True)
sys.path.insert(0, sys.argv[1])
import xcpngutils
xcpngutils.configure_logging = logging.getLogger
runpy.run_path(sys.argv[1] + "/sdncontroller.py", run_name="__main__")
"""
_RUN_LOCK = """
import json, runpy, sys
sys.path.insert(0, sys.argv[1])
create = runpy.run_path(sys.argv[1] + "/setup-vif-rules")["create_vswitch_rules"]
create.__globals__["vif_name"] = sys.argv[2]
create(sys.argv[3], json.loads(sys.argv[4]))
"""


def missing() -> str:
    """Why the real switch cannot run here; empty if it can."""
    if not (PLUGINS and XEN_API):
        return "set RINGSTEAD_XAPI_PLUGINS and RINGSTEAD_XEN_API to checkouts of xcp-ng-xapi-plugins and xen-api"
    return "" if shutil.which("ovs-vswitchd", path=PATH) else "needs openvswitch-switch"


class RealSwitch:
    """The bridge xenbr0 of one host, with its uplink and VLANs."""

    def __init__(self, pool: Pool, host: Row, folder: Path, stack: ExitStack) -> None:
        self._pool, self._host, self._folder = pool, host, folder
        self._env = {"PATH": PATH, **{f"OVS_{name}DIR": str(folder) for name in ("RUN", "LOG", "DB", "SYSCONF")}}
        self._ports: dict[str, str] = {}
        folder.mkdir()
        self._run("ovsdb-tool", "create")
        self._start(stack, "db.sock", "ovsdb-server", f"--remote=punix:{folder}/db.sock")
        self._run("ovs-vsctl", "--no-wait", "init")
        self._start(
            stack, "ovs-vswitchd.pid", "ovs-vswitchd", "--pidfile", "--enable-dummy=override", "--disable-system"
        )
        self._run("ovs-vsctl", "add-br", "xenbr0", "--", "add-port", "xenbr0", "eth0")

    def call(self, function: str, arguments: Mapping[str, str]) -> str:
        """What the plugin answers. Raises Failure."""
        self._plug()
        said = json.loads(
            self._python(_RUN_PLUGIN, f"{PLUGINS}/SOURCES/etc/xapi.d/plugins", function, json.dumps(arguments))
        )
        if "failure" in said:
            raise Failure(*said["failure"])
        return said["answer"]

    def passes(self, network: Row, vif_ref: str, packet: Packet) -> bool:
        """As `scheduler.xensim.model.packets.passes`."""
        self._plug()
        terms = [packet.protocol, f"in_port={self._ports[vif_ref] if vif_ref else 'eth0'}"]
        terms += [f"dl_vlan={self._tag(network)}"] if not vif_ref and self._tag(network) > 0 else []
        terms += [f"dl_src={packet.source_mac}", f"dl_dst={packet.target_mac}"]
        terms += [f"nw_src={packet.source}", f"nw_dst={packet.target}"]
        if packet.protocol != "icmp":
            terms += [f"{packet.protocol}_src={packet.source_port}", f"{packet.protocol}_dst={packet.target_port}"]
        trace = self._run("ovs-appctl", "ofproto/trace", "xenbr0", ",".join(terms))
        [action] = re.findall(r"^ 0\. .*\n +(\S+)", trace, re.MULTILINE)
        return {"NORMAL": True, "drop": False}[action]

    def _plug(self) -> None:
        """Give the switch a port for each VIF that the simulated host has now, as xenopsd does."""
        database, plugged = self._pool.database, {}
        for vif in database.rows("VIF"):
            vm = database.get("VM", vif["VM"])
            if vif["currently_attached"] and vm["resident_on"] == self._host.ref:
                plugged[vif.ref] = f"vif{vm['domid']}.{vif['device']}"
        for ref, name in self._ports.items():
            if plugged.get(ref) != name:
                self._run("ovs-vsctl", "del-port", name)
        for ref, name in plugged.items():
            if self._ports.get(ref) != name:
                self._add_port(database.get("VIF", ref), name)
        self._ports = plugged

    def _add_port(self, vif: Row, name: str) -> None:
        network = self._pool.database.get("network", vif["network"])
        if self._tag(network) > 0:
            self._run("ovs-vsctl", "--may-exist", "add-br", network["bridge"], "xenbr0", str(self._tag(network)))
        self._run("ovs-vsctl", "add-port", network["bridge"], name)
        if vif["locking_mode"] == "locked":
            lock = {"mac": vif["MAC"], "ipv4_allowed": vif["ipv4_allowed"], "ipv6_allowed": vif["ipv6_allowed"]}
            self._python(_RUN_LOCK, f"{XEN_API}/ocaml/xenopsd/scripts", name, network["bridge"], json.dumps(lock))

    def _tag(self, network: Row) -> int:
        return self._pool.database.get("PIF", network["PIFs"][0])["VLAN"]

    def _start(self, stack: ExitStack, ready_file: str, *command: str) -> None:
        isolated = ["unshare", "--map-root-user", "--net", *command, "-vconsole:err", "-vsyslog:off"]
        process = stack.enter_context(subprocess.Popen(isolated, env=self._env))
        stack.callback(process.kill)
        until((self._folder / ready_file).exists, lambda: f"{command[0]} does not start; exit code {process.poll()}")

    def _python(self, program: str, *arguments: str) -> str:
        return self._run(sys.executable, "-IBS", "-c", program, *arguments)

    def _run(self, *command: str) -> str:
        done = subprocess.run(command, env=self._env, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

"""Run by an installed Ringstead: stores an object, reads it, runs the coder, opens the console. Argument: state folder."""

import os
import ssl
import sys
from pathlib import Path
from urllib.request import Request, urlopen

from proxy.store.policies.coding import derive
from ring.layouts import Layout
from ringstead.one_machine.up import parse_exports

values = parse_exports(Path(sys.argv[1], "credentials.env").read_text())
context = ssl.create_default_context(cafile=values["OS_CACERT"])
headers = {"X-Auth-User": values["ST_USER"], "X-Auth-Key": values["ST_KEY"]}


def ask(url, data=None):
    return urlopen(Request(url, data, headers, method="GET" if data is None else "PUT"), context=context, timeout=120)


login, data = ask(values["ST_AUTH"]).headers, os.urandom(1_000_000)
account, headers = login["X-Storage-Url"], {"X-Auth-Token": login["X-Auth-Token"]}
ask(f"{account}/c", b"")
ask(f"{account}/c/o", data)
assert ask(f"{account}/c/o").read() == data
assert b"<html" in ask("https://127.0.0.1:8081/console/").read()
assert b"class RFB" in ask("https://127.0.0.1:8081/console/novnc/core/rfb.js").read()
(parity,) = derive(Layout(2, 1), {0: data[:64], 1: data[64:128]}, [2])
assert derive(Layout(2, 1), {1: data[64:128], 2: parity}, [0]) == [data[:64]]
assert os.getuid() != 0
print(f"stored and returned over {account.partition(':')[0]} with Python {sys.version.split()[0]}")

"""What `up` prints once all is up: the few lines that a newcomer needs next."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from ringstead.one_machine.hosts.folder import HostsFolder
from ringstead.one_machine.up import FIRST_PROJECT, Running
from ringstead.settings.cluster_key import is_copy
from ringstead.settings.isolation import OFF_IN_COPY

FIRST_SERVER = ("image demo", "server create web --flavor tiny --image demo", "server ssh web")


def print_next_steps(running: Running) -> None:
    """Print the next steps to standard output: in colour on a terminal, plain elsewhere."""
    lines = next_steps(running)
    if not sys.stdout.isatty():
        print("\n".join(text for _, text in lines), flush=True)
        return
    from rich.console import Console
    from rich.text import Text

    styles = {"title": "bold green", "text": "", "command": "cyan"}
    console = Console(highlight=False, soft_wrap=True)
    for kind, text in lines:
        console.print(Text(text, styles[kind]))


def next_steps(running: Running) -> list[tuple[str, str]]:
    """(kind, line): kind is title, text or command."""
    shape = running.shape
    credentials = shlex.quote(shorten(running.directory.credentials_file))
    data = shlex.quote(shorten(running.directory.path))
    option = "" if data == "data" else f" --data {data}"
    activate = _activation()
    size = f"{_count(shape.zones, 'zone')}, {_count(shape.devices_per_zone, 'device')} in each, "
    size += f"{'one copy' if shape.replicas == 1 else f'{shape.replicas} copies'} of everything."
    console = f"Web console: {running.api_url}  (user admin; the password is OS_PASSWORD in {credentials})"
    codes = running.is_new and shape.zones >= 3 and shape.zones * shape.devices_per_zone >= 6  # 4+2 fits
    return [
        ("title", f"Ringstead is up at {running.endpoint}"),
        ("text", f"{size} Ctrl-C stops it; the data stays in {data}."),
        *([("text", f"This is a copy: {OFF_IN_COPY}.")] if is_copy(running.directory.key_file) else []),
        *([("text", console)] if running.api_url else []),
        *(("text", line) for line in _about_guests(running)),
        ("text", ""),
        ("text", f"In another terminal{_missing_clients()}:"),
        *([("command", f"  . {activate}")] if activate else []),
        ("command", f"  . {credentials}"),
        ("command", f"  export RINGSTEAD_PROJECT={FIRST_PROJECT}"),
        ("command", "  aws s3 mb s3://photos && aws s3 cp FILE s3://photos/"),
        ("command", "  swift upload photos FILE && swift list photos"),
        ("command", f"  ringstead status{option}"),
        ("command", f"  ringstead user add NAME --project {FIRST_PROJECT}{option}"),
        *(
            [("command", f"  ringstead storage-policy plan{option}  # erasure coding halves the space")]
            if codes
            else []
        ),
        *([("command", f"  ringstead az list{option}")] if shape.xen else []),
        *(("command", f"  ringstead {line}{option}") for line in (FIRST_SERVER if shape.has_hosts else ())),
    ]


def _about_guests(running: Running) -> list[str]:
    if not running.shape.has_hosts:
        simulated = "Servers are simulated and run no guests. --hypervisor libvirt runs real ones."
        return [simulated] if running.shape.xen else []
    folder = HostsFolder(running.directory.path)
    return [
        f"Real guests run on {_count(len(folder.numbers), 'host')}. Ctrl-C shuts them down until the next start.",
        "By default guests have no route out; docs/start/first-server.md shows how to add one.",
        *(["Overlays, routers and load balancers need root, so this cluster has none."] if folder.is_session else []),
    ]


def _activation() -> str:
    """The script that puts `ringstead` on the path; empty where it is there already."""
    script = Path(sys.prefix) / "bin" / "activate"
    return "" if shutil.which("ringstead") or not script.exists() else shlex.quote(shorten(script))


def _missing_clients() -> str:
    """How to get the clients that the lines below use, where one is missing."""
    beside = os.pathsep.join((str(Path(sys.executable).parent), os.environ.get("PATH", "")))
    if all(shutil.which(client, path=beside) for client in ("aws", "swift")):
        return ""
    from_checkout = (Path(__file__).parents[2] / "Makefile").exists()
    install = "make clients" if from_checkout else "pip install awscli python-swiftclient"
    return f" (`{install}` installs aws and swift)"


def _count(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def shorten(path: Path) -> str:
    """Relative to where the command was started, if that is shorter."""
    relative = os.path.relpath(path)
    return relative if len(relative) < len(str(path)) else str(path)

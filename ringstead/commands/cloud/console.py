"""`ringstead server console`: a server's screen for a VNC viewer or a web page."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    owner_option,
    say,
)
from ringstead.errors import UsageError


@click.command()
@click.argument("name")
@click.option("--port", type=click.IntRange(0, 65535), metavar="PORT", help="The local port; 0 takes a free one.")
@click.option(
    "--url", "only_url", is_flag=True, help="Print a WebSocket URL for noVNC; it works once, for two minutes."
)
@owner_option
@cloud_command
def console(
    name: str, port: int | None, only_url: bool, project: str, data: Path, config: Path | None, as_json: bool
) -> None:
    """Serve a server's console at a local port for a VNC viewer, until Ctrl-C.

    The pool's password is not needed. With --json or in a pipe, and without --port and --url, it only prints the
    console's address in the pool.
    """
    from scheduler.service.consoles import CreateConsoleToken
    from scheduler.service.servers import FindConsole

    if only_url and port is not None:
        raise UsageError("give --port or --url, not both")
    controller = Controller(data, config)
    new_token = partial(controller.send, CreateConsoleToken(name, project))
    if only_url:
        answer = new_token()
        say(answer, answer["url"], as_json=as_json)
        return
    answer = controller.send(FindConsole(name, project))
    if port is None and (as_json or not sys.stdout.isatty()):  # scripts read this address
        say(answer, answer["url"], as_json=as_json)
        if not as_json:
            click.echo("that address needs the pool's password; --port 0 and --url connect without it", err=True)
        return

    import trio

    from ringstead.commands.cloud.vnc_port import VncPort

    server = VncPort(lambda: new_token()["local_url"], partial(click.echo, err=True))

    def ready(port: int) -> None:
        text = f"vncviewer 127.0.0.1::{port}\npassword: {server.password}\nCtrl-C closes the console of {name}"
        say({"host": "127.0.0.1", "port": port, "password": server.password}, text, as_json=as_json)

    try:
        trio.run(server.run, port or 0, ready)
    except* KeyboardInterrupt:
        click.echo(err=True)

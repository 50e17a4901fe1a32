"""`ringstead server console` and `log`: a server's screen, its serial console, and what it wrote there."""

from __future__ import annotations

import sys
from functools import partial

import click

from ringstead.commands.cloud.session import Session, owner_command
from ringstead.errors import UsageError
from scheduler.requests.guests import CreateConsoleToken, ShowConsoleLog
from scheduler.requests.servers import FindConsole


@click.command()
@click.argument("name")
@click.option("--port", type=click.IntRange(0, 65535), metavar="PORT", help="The local port; 0 takes a free one.")
@click.option(
    "--url", "only_url", is_flag=True, help="Print a WebSocket URL for noVNC; it works once, for two minutes."
)
@click.option("--serial", is_flag=True, help="Connect this terminal to the serial console instead, until Ctrl-].")
@owner_command
def console(session: Session, name: str, port: int | None, only_url: bool, serial: bool, project: str) -> None:
    """Open a server's VNC or serial console. It serves a local port for a VNC viewer, until Ctrl-C.

    The pool's password is not needed. With --json or in a pipe, and without --port and --url, it only prints the
    console's address in the pool.
    """
    if only_url and port is not None:
        raise UsageError("give --port or --url, not both")
    if serial and not only_url and (port is not None or session.as_json):
        raise UsageError("--serial uses this terminal, so it takes no --port, and --json only with --url")
    new_token = partial(session.send, CreateConsoleToken(name, project, serial))
    if only_url:
        token = new_token()
        session.say(token, token["url"])
        return
    if serial:
        _attach(name, new_token()["local_url"])
        return
    answer = session.send(FindConsole(name, project))
    if port is None and (session.as_json or not sys.stdout.isatty()):  # scripts read this address
        session.say(answer, answer["url"])
        if not session.as_json:
            click.echo("that address needs the pool's password; --port 0 and --url connect without it", err=True)
        return

    import trio

    from ringstead.commands.cloud.compute.vnc_port import VncPort

    server = VncPort(lambda: new_token()["local_url"], partial(click.echo, err=True))

    def ready(port: int) -> None:
        text = f"vncviewer 127.0.0.1::{port}\npassword: {server.password}\nCtrl-C closes the console of {name}"
        session.say({"host": "127.0.0.1", "port": port, "password": server.password}, text)

    try:
        trio.run(server.run, port or 0, ready)
    except* KeyboardInterrupt:
        click.echo(err=True)


def _attach(name: str, url: str) -> None:
    """Connect this terminal to the serial console at `url` until either side ends it, and say why it has ended."""
    import trio

    from ringstead.commands.cloud.compute.serial_terminal import attach

    greeting = f"connected to {name}; Enter shows its prompt, Ctrl-] disconnects"
    escaped = True
    try:
        escaped = trio.run(attach, url, partial(click.echo, greeting, err=True))
    except* KeyboardInterrupt:  # only where the input is no terminal
        pass
    reason = "" if escaped else ": the server stopped or moved, or somebody else connected"
    click.echo(f"\ndisconnected{reason}", err=True)


@click.command()
@click.argument("name")
@click.option("--lines", "-n", type=click.IntRange(0), metavar="COUNT", help="Only the last lines.")
@owner_command
def log(session: Session, name: str, lines: int | None, project: str) -> None:
    """Print a server's serial console output. It shows the last 256 KiB, as plain text."""
    text = session.send(ShowConsoleLog(name, project, lines))["answer"]
    if text or session.as_json:
        session.say({"log": text}, text.removesuffix("\n"))
    elif lines != 0:
        click.echo(f"server {name} has written nothing to its serial port", err=True)

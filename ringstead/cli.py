"""The command line: `ringstead COMMAND`.

Every failure that can be explained ends in one line on standard error and exit code 1 (it did not work) or 2 (the command
or a setting makes no sense). What a command needs is imported when it runs: `ringstead serve storage` starts on a
machine without a terminal or a proxy in its memory.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import io
import os
import sys
from collections.abc import Mapping
from functools import partial
from keyword import iskeyword
from pathlib import Path
from typing import Any, NoReturn

import click

from ringstead.commands.audit.context import audit_commands
from ringstead.commands.groups import Group
from ringstead.commands.options import COMPLETE_VARIABLE, ImportedChoice, config_option, data_option, json_option
from ringstead.errors import RingsteadError
from scheduler.records.kinds import KINDS

_DECLARED = [kind.command for kind in KINDS if kind.command and kind.command.module]
_ELSEWHERE: Mapping[str, tuple[str, str]] = {
    **{command.words: (command.module, command.summary) for command in _DECLARED},
    "az": ("ringstead.commands.cloud.infrastructure.hosts", "Availability zones."),
    "restore": ("ringstead.commands.control_backup", "Restore settings, keys, users and the scheduler's records."),
    "finish-restore": ("ringstead.commands.restore.finish", "Finish the restore of a whole cluster."),
    "controller": ("ringstead.commands.cloud.infrastructure.failover", "The active controller and its standbys."),
    "quota": ("ringstead.commands.cloud.quotas", "Show and set a project's quotas."),
    "reconcile": ("ringstead.commands.cloud.infrastructure.pools", "Compare the database with the pools."),
    "usage": ("ringstead.commands.cloud.usage", "Server hours, storage, requests and traffic by project."),
    "bucket": ("ringstead.commands.cluster.buckets", "Buckets, their quotas and replication."),
    "storage-policy": ("ringstead.commands.cluster.storage_policies", "Erasure coding, replicas and device classes."),
    "remote": ("ringstead.commands.cluster.remotes", "Other S3 servers, to replicate buckets and backups to."),
    "notify": ("ringstead.commands.cluster.notify", "Where alerts and buckets' events are sent."),
    "daemon": ("ringstead.commands.cluster.daemons", "Show, pause, resume and throttle a node's daemons."),
    "device": ("ringstead.commands.cluster.devices", "Show devices; take them out of service and back."),
    "drive": ("ringstead.commands.cluster.drives", "Show the wear, errors and temperature of physical drives."),
    "user": ("ringstead.commands.cluster.users", "Add, list, show and remove users."),
    "project": ("ringstead.commands.cloud.projects", "Add, list, disable and remove projects."),
    "role": ("ringstead.commands.cluster.roles", "Roles of users and groups in projects."),
    "key": ("ringstead.commands.node.key_group", "The cluster key, and the keys that encrypt objects."),
    "node": ("ringstead.commands.node.group", "Clusters of several machines: join, list, replace, leave."),
    "upgrade": ("ringstead.commands.cluster.upgrade", "Finish an upgrade, or prepare a rollback."),
    "ring": ("ringstead.commands.ring.group", "Create and change rings."),
    "rebalance": ("ringstead.commands.cluster.rebalance", "Move data after a change of the ring."),
    "import": ("ringstead.commands.imports.group", "Copy data from another S3 or Swift server."),
    "bench": ("ringstead.commands.bench", "Run benchmarks against Swift and other installed stores."),
    "fsck": ("ringstead.commands.cluster.fsck", "Check a device that no process serves."),
    "xensim": ("ringstead.commands.xensim", "Simulate XenAPI pools."),
}
"""Commands in modules of their own, with the help that `ringstead --help` shows without importing them."""
_SECTIONS: Mapping[str, str] = {
    "Run a cluster": "up status node notify upgrade",
    "Users and projects": "user project role quota usage",
    "Object storage": "bucket storage-policy key remote import",
    "Servers and volumes": "server volume image flavor keypair template task",
    "Networks": "network subnet port security-group router floating-ip",
    "Backups": "backup restore finish-restore promote-copy",
    "Hosts and zones": "host pool az zone controller reconcile",
    "Disks and data placement": "device drive rebalance ring daemon fsck",
    "Tools": "config serve completion bench xensim version",
}
"""The order of the help. A kind's command that is not named here follows at the end of its section."""
_LOGGING = frozenset(
    {
        "bucket",
        "finish-restore",
        "node",
        "notify",
        "remote",
        "device",
        "drive",
        "key",
        "project",
        "rebalance",
        "role",
        "serve",
        "status",
        "storage-policy",
        "up",
        "upgrade",
        "usage",
        "xensim",
    }
)
"""Commands whose code logs."""
_SERVICE = ImportedChoice("ringstead.settings.config", "CONFIG_CLASSES")
IMPORTED_OBJECTS_MAX = 300_000
"""More than a cloud command has made when it sends its request."""


class LazyGroup(Group):
    """A group whose larger commands are imported when they are called."""

    group_class = Group

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *_ELSEWHERE})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in _ELSEWHERE:
            _prepare_logging(cmd_name)
            name = f"{cmd_name}_" if iskeyword(cmd_name) else cmd_name.replace("-", "_")
            command: click.Command = getattr(importlib.import_module(_ELSEWHERE[cmd_name][0]), name)
            return command
        return super().get_command(ctx, cmd_name)

    def summaries(self) -> dict[str, str]:
        return super().summaries() | {name: summary for name, (_, summary) in _ELSEWHERE.items()}


def _help_sections() -> dict[str, str]:
    sections = dict(_SECTIONS)
    for command in _DECLARED:
        if command.words not in sections.setdefault(command.section, "").split():
            sections[command.section] += f" {command.words}"
    return sections


def _print_version() -> None:
    from importlib.metadata import version as version_of

    click.echo(f"ringstead {version_of('ringstead')}")


def _version_asked(ctx: click.Context, _: click.Parameter, asked: bool) -> None:
    if asked:
        _print_version()
        ctx.exit()


@click.group(cls=LazyGroup, sections=_help_sections(), context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "-V",
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_version_asked,
    help="Print the version.",
)
@click.pass_context
def cli(ctx: click.Context) -> None:
    """Ringstead: one ring for a small private cloud."""
    _prepare_logging(ctx.invoked_subcommand)


def _prepare_logging(command: str | None) -> None:
    """Prepare logging for a command. To be called before the command's module is imported."""
    if command in _LOGGING:
        from ringstead.processes.logs import load_structlog

        load_structlog()


@cli.command()
@click.option("--verbose", is_flag=True, help="Also say whether the request path is compiled.")
def version(verbose: bool = False) -> None:
    """Print the version."""
    _print_version()
    if verbose:
        from storage_node.native import extensions

        click.echo(f"request path: {extensions.status()}")


@cli.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the script for Tab completion in a shell.

    In bash or zsh, load it with `source <(ringstead completion SHELL)`. In fish, use `ringstead completion fish | source`.
    """
    from ringstead.commands.completion.shells import script

    click.echo(script(cli, shell))


def _complete_if_asked() -> None:
    shell, _, wanted = os.environ.get(COMPLETE_VARIABLE, "").partition("_")
    if wanted == "complete":
        gc.disable()  # the process ends in a moment
        from ringstead.commands.completion.shells import answer

        click.echo(answer(cli, shell))
        gc.freeze()
        sys.exit(0)


@cli.command()
@click.argument("service", type=ImportedChoice("ringstead.settings.config", "SERVICES"))
@click.option(
    "--config", "config_path", type=click.Path(path_type=Path), required=True, metavar="FILE", help="Its settings."
)
def serve(service: str, config_path: Path) -> None:
    """Run one service of one node."""
    from ringstead.processes.life import PARENT_VARIABLE
    from ringstead.services.run import run_service
    from ringstead.settings.config import SERVICES
    from ringstead.settings.config_file import load

    read_settings = partial(load, SERVICES[service], config_path)
    config = read_settings()
    if PARENT_VARIABLE not in os.environ:  # a supervisor has checked its folder already
        from ringstead.one_machine.copies import check_served_folder
        from ringstead.one_machine.layout import DataDirectory

        # The settings of a copy may still name the original's key.
        for folder in (config_path.resolve().parent.parent, config.cluster_key_file.resolve().parent):
            check_served_folder(DataDirectory(folder))
    sys.exit(run_service(config, read_settings, service))


@cli.command()
@data_option
@click.option("--host", help="Address to serve at.  [127.0.0.1 at first]")
@click.option("--port", type=int, help="Port to serve at.  [8080 at first]")
@click.option("--zones", type=int, help="Failure domains.  [3; may grow]")
@click.option("--devices-per-zone", type=int, help="Devices in each zone.  [2; may grow]")
@click.option(
    "--device-classes", metavar="LIST", help="Classes of each zone's devices in a new cluster, such as ssd,hdd,hdd."
)
@click.option("--workers", type=int, help="HTTP processes that share the port.  [2 at first]")
@click.option(
    "--hypervisor",
    type=click.Choice(["simulator", "libvirt"]),
    help="libvirt runs real guests; the simulator runs none.  [simulator at first]",
)
@click.option("--xen/--no-xen", default=None, help="Run a controller and hosts for servers.  [on at first]")
@click.option("--xen-port", type=int, help="Port of the simulated hosts.  [a free one]")
@click.option("--api/--no-api", default=None, help="Run the web console and the OpenStack APIs.  [on at first]")
@click.option(
    "--api-port",
    type=click.IntRange(1, 65535),
    help="Port of the console and the APIs.  [the next free one after --port]",
)
def up(data: Path, api: bool | None, api_port: int | None, **options: Any) -> None:
    """Run a whole cluster on this machine. The first run creates it, and later runs start it again."""
    from ringstead.one_machine.layout import DataDirectory
    from ringstead.one_machine.next_steps import print_next_steps
    from ringstead.one_machine.up import run_up
    from ringstead.services.run import LOADS

    asked = {name: value for name, value in options.items() if value is not None}
    run_up(
        DataDirectory(data.absolute()),
        asked,
        say=lambda line: click.echo(f"ringstead: {line}", err=True),
        announce=print_next_steps,
        loads=LOADS,
        api=api,
        api_port=api_port,
    )


@cli.command("promote-copy")
@data_option
def promote_copy(data: Path) -> None:
    """Make a copied or restored folder the real cluster or node.

    Stop the copy and the original first. From the next start on it expires objects, replicates and drives pools.
    """
    from ringstead.one_machine.copies import promote
    from ringstead.one_machine.layout import DataDirectory, load_shape
    from ringstead.one_machine.up import lock

    directory = DataDirectory(data.absolute())
    load_shape(directory)
    with lock(directory):
        promoted = promote(directory)
    if promoted:
        click.echo(f"{data} is no longer a copy. Its rules apply from its next start. Never start the original again.")
    else:
        click.echo(f"{data} is not a copy; nothing was changed.")


@cli.command()
@data_option
@config_option
@json_option
@click.option(
    "--strict",
    is_flag=True,
    help="Exit with 3 for missing copies, hung services, wrong clocks, held tasks, failing jobs or backups, dead pools.",
)
def status(data: Path, config: Path | None, as_json: bool, strict: bool) -> None:
    """Show the cluster's health, devices and processes.

    Exit codes: 0 clients are served, 1 no device answers, 2 a setting is invalid, 4 some requests fail.
    """
    from ringstead.commands.cluster.status import show_status

    show_status(data, config, as_json=as_json, strict=strict)


@cli.group(name="config")
def config_group() -> None:
    """Show and check settings."""


@config_group.command(name="show")
@click.argument("service", type=_SERVICE)
@click.option(
    "--config", "config_path", type=click.Path(path_type=Path), metavar="FILE", help="Show the values from FILE."
)
def config_show(service: str, config_path: Path | None) -> None:
    """Print a service's settings as a commented file."""
    from ringstead.settings.config import config_class_of
    from ringstead.settings.config_file import load, render

    config_class = config_class_of(service)
    click.echo(render(load(config_class, config_path) if config_path else config_class()), nl=False)


@config_group.command(name="check")
@click.argument("files", nargs=-1, required=True, type=click.Path(path_type=Path), metavar="FILE...")
def config_check(files: tuple[Path, ...]) -> None:
    """Check settings files and the certificates that they name.

    A FILE is a node.toml, or has a line `service = "…"`.
    """
    from ringstead.settings.config import ProxyConfig
    from ringstead.settings.config_file import load_any, read_document

    for path in files:
        if "state_dir" in read_document(path):
            from ringstead.node.settings import load_settings

            load_settings(path).check_certificate()
            click.echo(f"{path}: good settings for a node")
            continue
        config = load_any(path)
        if isinstance(config, ProxyConfig) and (config.tls_certificate_file or config.tls_key_file):
            from ringstead.services.proxy import check_https

            check_https(config)
        click.echo(f"{path}: good settings for {config.service}")


def main() -> NoReturn:
    # numpy would start a thread for each processor, for products of matrices, of which there are none here.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    _spare_collections(sys.argv[1:])
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a terminal that lacks a character ends no command
    try:
        _complete_if_asked()
        audit_commands()
        code = cli.main(standalone_mode=False)
        sys.exit(code if isinstance(code, int) else 0)
    except click.exceptions.Abort:
        _fail("interrupted", 130)
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), file=sys.stderr)
        sys.exit(error.exit_code)
    except click.ClickException as error:
        _fail(error.format_message(), error.exit_code)
    except RingsteadError as error:
        _fail(str(error), error.exit_code)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        sys.exit(1)
    except KeyboardInterrupt:
        _fail("interrupted", 130)
    except OSError as error:
        _fail(os_error_text(error), 1)
    except Exception as error:
        _fail(f"a defect: {type(error).__name__}: {error}{_keep_details()}", 1)


def _spare_collections(arguments: list[str]) -> None:
    """Make garbage collection rare for cloud commands. They mostly import classes, which it would scan in vain."""
    module, _ = _ELSEWHERE.get(arguments[0] if arguments else "", ("", ""))
    if module.startswith("ringstead.commands.cloud."):
        gc.set_threshold(IMPORTED_OBJECTS_MAX)
        atexit.register(gc.freeze)


def ring_main() -> NoReturn:
    """The entry point of `ringstead-ring`: `ringstead ring` under a name of its own."""
    sys.argv = ["ringstead", "ring", *sys.argv[1:]]
    main()


def os_error_text(error: OSError) -> str:
    """Return what the system refused, with the file that it was about, and advice if the user is the wrong one."""
    what = f"{error.filename}: " if error.filename is not None else ""
    advice = "; run this as the user that the cluster runs as" if isinstance(error, PermissionError) else ""
    return f"{what}{error.strerror or error}{advice}"


def _keep_details() -> str:
    """Write the traceback of an unforeseen failure to a file, and return the words that tell the user where it is."""
    import tempfile
    import traceback

    try:
        with tempfile.NamedTemporaryFile("w", prefix="ringstead-", suffix=".txt", delete=False) as file:
            traceback.print_exc(file=file)
    except OSError:
        return ""
    return f"; a report should include {file.name}"


def _fail(message: str, code: int) -> NoReturn:
    """Print an error as one line on standard error, and exit with `code`."""
    from ringstead.commands.output import safe_text
    from ringstead_common.messages import short_message

    line = short_message(safe_text(" ".join(message.split())))  # it may quote a guest
    print(f"ringstead: {line}", file=sys.stderr)
    sys.exit(code)

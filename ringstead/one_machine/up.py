"""`ringstead up`: a cluster on one machine, from an empty folder to credentials that clients understand.

It makes the data directory if need be, takes its lock, starts the services under the supervisor, makes the first user
through the store itself (there is no second way to make users), and stays until it is told to stop.

The first user's keys are drawn here and written to `credentials.env` *before* the user is made, under a name that no
client reads, and renamed afterwards. A start that dies between the two is carried on by the next one with the same keys.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import secrets
import shlex
import signal
import string
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, Final

import structlog
import trio

from ring.moves import moving_dir
from ringstead.errors import ClusterBusy, ClusterDown, RingsteadError, ServiceFailed, UsageError
from ringstead.one_machine.copies import lock_owner, note_home, settle_in
from ringstead.one_machine.growth import follow_rings, ring_devices, storage_names
from ringstead.one_machine.hosts.entering import children_inside
from ringstead.one_machine.hosts.folder import HOSTS, SHUT_DOWN_S, HostsFolder, require_packages
from ringstead.one_machine.http_service import API, api_url, set_up_api
from ringstead.one_machine.layout import (
    LIBVIRT,
    NODE,
    XEN_HOSTS,
    DataDirectory,
    Shape,
    load_shape,
    open_directory,
    remove_stale_sockets,
    service_names,
    write_shape,
)
from ringstead.one_machine.openrc import with_openstack
from ringstead.processes import liveness, logs
from ringstead.processes.control import Answer, ask, control_path, serve_control
from ringstead.processes.fork_server import ForkServer
from ringstead.processes.life import Stop, one_failure, run_until_stopped, settle
from ringstead.processes.sockets import is_port_free, local_url
from ringstead.processes.supervisor import STOP_S, ServiceSpec, Supervised, Supervisor
from ringstead.settings.cluster_key import copy_file, is_copy, write_private
from ringstead.settings.config import RING_DISKS
from ringstead.settings.isolation import service_runs

log = structlog.get_logger("ringstead.up")

FIRST_USER: Final = "admin"
FIRST_PROJECT: Final = "admin"
REGION: Final = "us-east-1"
USER_TIMEOUT_S: Final = 300.0
"""An emulated machine needs over a minute, while its services are still starting."""
SUPERVISOR: Final = liveness.SUPERVISOR
OPTIONAL_KINDS: Final = frozenset({"xensim", "controller", API})
"""Without these the object store is whole."""
NOTHING_TO_DO: Final = 3
"""The exit code of `ringstead rebalance grow` where all that was asked for is there."""
FOLLOW_S: Final = 2.0
"""How often the supervisor looks whether devices have come or gone."""


class AlreadyRunning(ClusterBusy):
    """The operator's: another `ringstead up` runs on the same folder."""


@dataclass(frozen=True)
class Running:
    """A cluster that is up, for whoever prints what to do next."""

    directory: DataDirectory
    shape: Shape
    endpoint: str
    credentials: Mapping[str, str]
    api_url: str = ""
    """The URL of the web console and the OpenStack APIs; empty where they are switched off."""
    is_new: bool = False
    """This start has made the cluster."""


def run_up(
    directory: DataDirectory,
    asked: dict[str, Any],
    *,
    say: Callable[[str], None],
    announce: Callable[[Running], None],
    loads: Mapping[str, Callable[[], None]],
    api: bool | None = None,
    api_port: int | None = None,
) -> None:
    """Run the cluster until told to stop. `say` gets lines for the operator, `announce` is called once all is up.

    `loads` has for a kind of service what imports its program: services of kinds with the same one share its memory.
    `api` and `api_port` switch the HTTP service on or off and move it; None leaves it as it is.

    Where it runs already, more zones or devices can be asked for all the same: they join what runs. Raises RingsteadError
    where the directory, the port or a service is in the way.
    """
    if asked.get("hypervisor") == LIBVIRT:
        if asked.get("xen") is False:
            raise UsageError("--hypervisor libvirt needs the controller, which --no-xen leaves out")
        asked = {**asked, "xen": True}
    Shape(**asked)  # what makes no sense leaves no folder behind
    if directory.member_file.exists():
        raise RingsteadError(f"{directory.path} belongs to a node of several machines; `ringstead node start` runs it")
    if replace(load_shape(directory) if directory.exists else Shape(), **asked).has_hosts:
        require_packages()
    try:
        _run(directory, asked, say, announce, loads, partial(set_up_api, directory, api, api_port))
    except AlreadyRunning:
        if not directory.exists or not {"zones", "devices_per_zone"} & set(asked):
            raise
        if not grow_if_asked(directory, asked, say):
            raise


def _run(
    directory: DataDirectory,
    asked: dict[str, Any],
    say: Callable[[str], None],
    announce: Callable[[Running], None],
    loads: Mapping[str, Callable[[], None]],
    prepare_api: Callable[[Shape, bool], list[str]],
) -> None:
    # The servers first: what is loaded from here on is of no use to the services.
    former = lock_owner(directory)
    with lock(directory), fork_servers(loads, say) as servers:
        notes = settle_in(directory, former)
        is_new = not directory.exists
        former_port = 0 if is_new else load_shape(directory).port
        shape, more_notes = open_directory(directory, asked)
        note_home(directory)
        for note in (*notes, *more_notes):
            say(note)
        if is_copy(directory.key_file):
            shape = replace(shape, xen=False)
        _check_port(shape)
        for note in prepare_api(shape, is_copy(directory.key_file) and shape.port != former_port):
            say(note)
        remove_stale_sockets(directory)
        grow_if_asked(directory, asked, say)
        follow_rings(directory)
        _check_device_ports(directory)
        logs.set_up(SUPERVISOR, file=directory.logs_dir / f"{SUPERVISOR}.log")
        supervisor = Supervisor(service_specs(directory, shape), servers)

        def announce_start(running: Running) -> None:
            announce(replace(running, is_new=is_new))

        with one_failure():
            run_until_stopped(lambda stop: _supervise(supervisor, directory, shape, stop, say, announce_start))


@contextlib.contextmanager
def fork_servers(
    loads: Mapping[str, Callable[[], None]], say: Callable[[str], None]
) -> Iterator[dict[str, ForkServer]]:
    """Start a fork server for each different way to load, and yield them by kind; none where the system refuses.

    What the first of them loads is loaded here already: others load more, and the pages of that are then all of theirs.
    """
    next(iter(loads.values()))()
    with contextlib.ExitStack() as stack:
        servers: dict[Callable[[], None], ForkServer] = {}
        try:
            for load in dict.fromkeys(loads.values()):
                servers[load] = stack.enter_context(contextlib.closing(ForkServer.start(load)))
        except OSError as error:
            say(f"services do not share the memory of their program: {error}")
        yield {kind: servers[load] for kind, load in loads.items() if load in servers}


def service_specs(directory: DataDirectory, shape: Shape) -> list[ServiceSpec]:
    alone = {API: [API]} if not shape.xen and directory.config_file(API).exists() else {}
    specs = [
        ServiceSpec(
            name,
            kind,
            _simulator_command(directory, shape)
            if kind == "xensim"
            else (sys.executable, "-m", "ringstead", "serve", kind, "--config", str(directory.config_file(name))),
            directory.logs_dir / f"{name}.err",
            optional=kind in OPTIONAL_KINDS,
        )
        for kind, names in {**service_names(shape), "storage": storage_names(directory), **alone}.items()
        for name in names
    ]
    if shape.has_hosts:  # before the controller, so that it has stopped when the guests are shut down
        specs[-1:-1] = _host_specs(directory)
    return [spec for spec in specs if service_runs(spec.kind, in_copy=is_copy(directory.key_file))]


def _host_specs(directory: DataDirectory) -> list[ServiceSpec]:
    folder, logs_dir = HostsFolder(directory.path), directory.logs_dir
    command = (sys.executable, "-m", "ringstead.one_machine.hosts.service", str(directory.path.resolve()))
    specs = [ServiceSpec(HOSTS, HOSTS, command, logs_dir / f"{HOSTS}.err", stop_s=SHUT_DOWN_S)]
    # A session is one host, and disks on the ring need three.
    for kind in ("compute",) if folder.is_session else (RING_DISKS, "compute"):
        for number in folder.numbers:
            name, settings = f"{kind}-{number}", directory.config_file(f"compute-{number}").resolve()
            serve = (sys.executable, "-m", "ringstead", "serve", kind, "--config", str(settings))
            within = None if folder.is_session else partial(children_inside, folder.host(number))
            before = partial(_shut_down_guests, directory) if kind == RING_DISKS else None
            specs.append(ServiceSpec(name, kind, serve, logs_dir / f"{name}.err", within=within, before_stop=before))
    return specs


async def _shut_down_guests(directory: DataDirectory) -> None:
    """Shut the guests down while they still have their disks on the ring. Only the first call waits for them."""
    with contextlib.suppress(ClusterDown):
        path = control_path(directory.run_dir, HOSTS)
        await trio.to_thread.run_sync(ask, path, "shut_down_guests", SHUT_DOWN_S + STOP_S, abandon_on_cancel=True)


def _simulator_command(directory: DataDirectory, shape: Shape) -> tuple[str, ...]:
    """One pool a zone. Its state is kept, so that servers outlive a restart as they do with real pools."""
    options = ("--port", str(shape.xen_port), "--pools", str(shape.zones), "--hosts", str(XEN_HOSTS))
    state = ("--state", str(directory.path / "xensim"))
    return (sys.executable, "-m", "ringstead", "xensim", *options, *state)


def grow_if_asked(directory: DataDirectory, asked: Mapping[str, Any], say: Callable[[str], None]) -> bool:
    """Add zones or devices, where more are asked for than there are.

    Says so, or why it can't. Returns whether any joined.

    Through the command line, in a process of its own: what it loads is gone from memory when it is done.
    """
    options = [
        word
        for name in ("zones", "devices_per_zone")
        if name in asked
        for word in (f"--{name.replace('_', '-')}", str(asked[name]))
    ]
    if not options:
        return False
    command = [sys.executable, "-m", "ringstead", "rebalance", "grow", *options, "--data", str(directory.path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL)
    if done.returncode not in (0, NOTHING_TO_DO):
        say(f"not grown: {done.stderr.strip().removeprefix('ringstead: ')}")
    elif done.returncode == 0:
        for line in done.stdout.strip().splitlines():
            say(line)
    return done.returncode == 0


async def _supervise(
    supervisor: Supervisor,
    directory: DataDirectory,
    shape: Shape,
    stop: Stop,
    say: Callable[[str], None],
    announce: Callable[[Running], None],
) -> None:
    async def bring_up() -> None:
        await supervisor.started.wait()
        if not stop.asked:
            credentials = await first_user(directory, shape)
            if serves_api:
                await await_api(supervisor.services["controller" if shape.xen else API], say)
            if shape.has_hosts:
                await _prepare_hosts(directory, shape, say)
        if not stop.asked:
            settle()
            with contextlib.suppress(OSError):  # nobody reads what we print: no reason to stop
                announce(Running(directory, shape, endpoint_of(shape), credentials, api_url(directory)))
        await stop.wait()
        with contextlib.suppress(OSError):
            say(f"stopping; guests get {SHUT_DOWN_S:.0f} s to shut down" if shape.has_hosts else "stopping")

    def reload() -> None:
        for kind in ("proxy", API, "controller") if serves_api else ("proxy",):
            supervisor.reload(kind)

    serves_api = directory.config_file(API).exists()
    stop.on_hangup = reload
    async with trio.open_nursery() as nursery:
        await nursery.start(
            serve_control,
            directory.run_dir / f"{SUPERVISOR}.control",
            control_operations(supervisor, partial(service_specs, directory, shape), stop),
        )
        nursery.start_soon(bring_up)
        nursery.start_soon(_follow_devices, supervisor, directory, shape)
        await supervisor.run(stop)
        nursery.cancel_scope.cancel()


async def _prepare_hosts(directory: DataDirectory, shape: Shape, say: Callable[[str], None]) -> None:
    """Wait until servers can be created. If that fails, say why and go on: the object store is up.

    In a process of its own: what it loads is gone from memory when it is done.
    """
    command = [sys.executable, "-m", "ringstead.commands.cloud.first_hosts", str(directory.path)]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False, process_group=0)
    if done.returncode != 0:
        reason = done.stderr.decode().strip().rpartition("\n")[2]
        say(f"the hosts are not ready: {reason}")
        return
    found = json.loads(done.stdout)
    for note in found["notes"]:
        say(note)
    if shape.has_simulator and not found["simulated"]:
        write_shape(directory, replace(load_shape(directory), xen_port=0))


async def await_api(service: Supervised, say: Callable[[str], None]) -> None:
    """Wait until the URL that is about to be printed works. If its service fails, say why and go on without."""
    while not service.deaths:
        with trio.move_on_after(FOLLOW_S):
            await service.until_ready()
            return
    say(f"the web console and the OpenStack APIs do not start: {service.last_words}")


async def _follow_devices(supervisor: Supervisor, directory: DataDirectory, shape: Shape) -> None:
    """Give devices that come with a ring their services, and end those of devices that are in none any more."""
    await supervisor.started.wait()
    seen: object = None
    while True:
        signature = _signature(directory)
        if signature != seen:
            try:
                follow_rings(directory)
                await supervisor.adopt(service_specs(directory, shape))
                seen = signature
            except (RingsteadError, OSError) as error:
                log.error("devices are not followed", reason=str(error))
        await trio.sleep(FOLLOW_S)


def _signature(directory: DataDirectory) -> object:
    """Changes when rings in force do."""
    found = []
    for path in (directory.ring_file, moving_dir(directory.ring_file)):
        with contextlib.suppress(OSError):
            found.append((path.stat().st_ino, path.stat().st_mtime_ns))
    return found


# ----------------------------------------------------------------------------------------------------- the first user


async def first_user(directory: DataDirectory, shape: Shape) -> dict[str, str]:
    """The first user's credentials, from the file or made now."""
    path = directory.credentials_file
    unfinished = path.with_name(f".{path.name}.unfinished")
    if path.exists():
        credentials = parse_exports(path.read_text())
        if not set(credentials) >= {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "ST_KEY"}:
            raise RingsteadError(f"{path} is not what it was; remove it, and the next start makes new credentials")
        fresh = with_openstack(directory, credentials_for(shape, credentials))
        if fresh != credentials:
            write_private(path, render_exports(fresh))
        return fresh
    if unfinished.exists():
        credentials = credentials_for(shape, parse_exports(unfinished.read_text()))
    else:
        credentials = credentials_for(shape, _make_secrets())
        write_private(unfinished, render_exports(credentials))
    await _make_user(directory, credentials)
    credentials = with_openstack(directory, credentials)
    write_private(path, render_exports(credentials))
    unfinished.unlink()
    return credentials


def _make_secrets() -> dict[str, str]:
    letters = string.ascii_letters + string.digits
    upper = string.ascii_uppercase + string.digits
    return {
        "AWS_ACCESS_KEY_ID": "".join(secrets.choice(upper) for _ in range(20)),
        "AWS_SECRET_ACCESS_KEY": "".join(secrets.choice(letters) for _ in range(40)),
        "ST_KEY": "".join(secrets.choice(letters) for _ in range(24)),
    }


async def _make_user(directory: DataDirectory, credentials: Mapping[str, str]) -> None:
    """Create the first user through the command line, in a process of its own: what it loads is gone from memory when it
    is done.
    """
    project_user = f"{FIRST_PROJECT}:{FIRST_USER}"
    command = [sys.executable, "-m", "ringstead", "user", "add", project_user, "--admin", "--renew"]
    command += ["--data", str(directory.path), "--access-key", credentials["AWS_ACCESS_KEY_ID"], "--json"]
    environment = {
        **os.environ,
        "RINGSTEAD_SECRET_KEY": credentials["AWS_SECRET_ACCESS_KEY"],
        "RINGSTEAD_PASSWORD": credentials["ST_KEY"],
    }
    with trio.move_on_after(USER_TIMEOUT_S):
        done = await trio.run_process(
            command, env=environment, capture_stdout=True, capture_stderr=True, check=False, stdin=subprocess.DEVNULL
        )
        if done.returncode != 0:
            raise ServiceFailed(f"the first user could not be made: {done.stderr.decode().strip()}")
        return
    raise ServiceFailed(f"the first user could not be made within {USER_TIMEOUT_S:.0f} s")


def credentials_for(shape: Shape, kept: Mapping[str, str]) -> dict[str, str]:
    """All variables: the secrets as kept, the addresses as the cluster has them now."""
    endpoint = endpoint_of(shape)
    return {
        "AWS_ACCESS_KEY_ID": kept["AWS_ACCESS_KEY_ID"],
        "AWS_SECRET_ACCESS_KEY": kept["AWS_SECRET_ACCESS_KEY"],
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_DEFAULT_REGION": REGION,
        "ST_AUTH": f"{endpoint}/auth/v1.0",
        "ST_USER": f"{FIRST_PROJECT}:{FIRST_USER}",
        "ST_KEY": kept["ST_KEY"],
    }


def endpoint_of(shape: Shape) -> str:
    return local_url(shape.host, shape.port)


def render_exports(values: Mapping[str, str]) -> str:
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in values.items())


def parse_exports(text: str) -> dict[str, str]:
    """What `render_exports` wrote; lines that are something else are passed over."""
    values: dict[str, str] = {}
    for line in text.splitlines():
        with contextlib.suppress(ValueError):
            words = shlex.split(line, comments=True)
            if len(words) == 2 and words[0] == "export" and "=" in words[1]:
                name, _, value = words[1].partition("=")
                values[name] = value
    return values


# -------------------------------------------------------------------------------------------------------- lock and port


@contextlib.contextmanager
def lock(directory: DataDirectory) -> Iterator[None]:
    """Hold the directory against a second supervisor. The kernel lets go of it when this process ends, however it ends."""
    try:
        directory.run_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(directory.run_dir / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise RingsteadError(f"{directory.run_dir}: {error.strerror}") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            owner = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            command = "node run" if directory.member_file.exists() else "up"
            raise AlreadyRunning(
                f"{directory.path} is in use: `ringstead {command}` runs there as process {owner}"
            ) from None
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        os.close(descriptor)


def _check_device_ports(directory: DataDirectory) -> None:
    """Check that the devices' ports are free.

    Raises ClusterBusy. The original has them, if this is a copy that does not know it.
    """
    if is_copy(directory.key_file):
        return
    for place in ring_devices(directory).values():
        if not is_port_free(NODE, place.port):
            raise ClusterBusy(
                f"port {place.port} of device {place.name} is in use by another program. If that is the cluster of which "
                f"this is a copy, make an empty file {copy_file(directory.key_file)} and start again"
            )


def _check_port(shape: Shape) -> None:
    try:
        free = is_port_free(shape.host, shape.port)
    except OSError as error:
        raise ClusterBusy(f"cannot listen at {shape.host}:{shape.port}: {error.strerror or error}") from error
    if not free:
        raise ClusterBusy(f"port {shape.port} is in use by another program; --port chooses another")


# -------------------------------------------------------------------------------------------------------------- control


def control_operations(
    supervisor: Supervisor, specs: Callable[[], list[ServiceSpec]], stop: Stop
) -> dict[str, Callable[[Mapping[str, Any]], Any]]:
    async def status(_: Mapping[str, Any]) -> Answer:
        return {
            "pid": os.getpid(),
            "stopping": stop.asked,
            "services": [asdict(service.status()) for service in supervisor.services.values()],
        }

    async def wait(request: Mapping[str, Any]) -> Answer:
        with trio.move_on_after(float(request.get("within_s", 30.0))) as scope:
            await supervisor.until_ready()
        return {**await status(request), "ready": not scope.cancelled_caught}

    async def send(request: Mapping[str, Any]) -> Answer:
        service = supervisor.services[str(request["name"])]
        service.send(signal.Signals[str(request.get("signal", "SIGTERM"))])
        return await status(request)

    async def hold(request: Mapping[str, Any]) -> Answer:
        service = supervisor.services[str(request["name"])]
        service.hold(signal.Signals[str(request.get("signal", "SIGTERM"))])
        await service.until_down()
        return await status(request)

    async def release(request: Mapping[str, Any]) -> Answer:
        service = supervisor.services[str(request["name"])]
        service.release()
        with trio.move_on_after(float(request.get("within_s", 30.0))):
            await service.until_ready()
        return await status(request)

    async def refresh(request: Mapping[str, Any]) -> Answer:
        """Start services whose settings are there and that do not run yet; wait for them."""
        await supervisor.adopt(specs())
        return await wait(request)

    return {"status": status, "wait": wait, "send": send, "hold": hold, "release": release, "refresh": refresh}

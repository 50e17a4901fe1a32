"""The data directory of a one-machine cluster: what is in it, how it is made, what a later start may change.

    cluster.toml      what `up` was asked for when it made the directory
    cluster.key       the secret of this cluster (0600)
    cluster.ring      the ring: every device with its address
    cluster.home      where this folder was when it was last used (home.py), and
    cluster.copy      there if it is a copy of another one (copies.py)
    config/NAME.toml  the settings of each service, made once and then the operator's to edit
    daemons.json      what the operator told the daemons: pauses and rates
    scheduler/        records of servers and volumes (SQLite, 0700)
    xensim/           the simulated Xen pools
    hosts/            real hosts in their place (hosts/folder.py)
    devices/NAME/     the devices
    known-devices/    which of them have existed (settings/known_devices.py)
    run/              sockets, the supervisor's lock
    logs/NAME.log     JSON lines
    credentials.env   the first user's keys for S3 and Swift clients (0600)

Problem: a second `up` must carry on with the first one's data, and a start that dies half-way must not leave a directory
that nothing can use.

Idea: cluster.toml is written last, by rename. A directory without it holds no data yet, so the making begins again. Zones
and devices are properties of the data: a later start may ask for more of them (growth.py), not for fewer; port, host and
workers are properties of the processes and follow what is asked.

Invariant: nothing in `devices/` is ever made, moved or removed here.
"""

from __future__ import annotations

import dataclasses
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringstead.errors import ConfigError, RingsteadError, UsageError
from ringstead.one_machine.hosts.folder import HostsFolder, compute_config, make_folder
from ringstead.processes.sockets import free_port_range
from ringstead.settings.cluster_key import make_cluster_key, write_private
from ringstead.settings.config import (
    BACKGROUND_WRITER_FIRST,
    PROXY_WRITER_FIRST,
    PROXY_WRITER_LAST,
    ComputeConfig,
    ControllerConfig,
    DaemonsConfig,
    ProxyConfig,
    ServiceConfig,
    StorageConfig,
)
from ringstead.settings.config_file import literal, load, render
from ringstead.settings.hosts_file import write_hosts
from ringstead.settings.store_config import FULL_SPEED_REPAIR
from ringstead_common.text import text_of, toml_document

FORMAT_VERSION: Final = 1
NODE: Final = "127.0.0.1"
PART_POWER: Final = 12
"""4,096 partitions: fine-grained for up to a hundred devices, and a ring file of 20 KiB."""
REPLICAS_MAX: Final = 3
DEVICE_WEIGHT: Final = 100.0
ZONES_MAX: Final = 64
DEVICES_PER_ZONE_MAX: Final = 64
WORKERS_MAX: Final = 64
XEN_PORT_OFFSET: Final = 7000
"""Where the search for the simulator's port begins, so that clusters on one machine rarely meet."""
XEN_HOSTS: Final = 3
"""The hosts of each simulated pool."""
SIMULATOR: Final = "simulator"
LIBVIRT: Final = "libvirt"
_FOR_SIMULATOR: Final[dict[str, Any]] = {
    "project_vlan_first": 3000,
    "router_image": "Other install media",
    "router_flavor": "tiny",
}
"""Settings of the controller: simulated pools carry every VLAN and boot any template."""
_OURS: Final = frozenset(
    {
        "cluster.key",
        "cluster.ring",
        "cluster.ring.moving",
        "config",
        "devices",
        "hosts",
        "run",
        "logs",
        "lost+found",
        "scheduler",
        "xensim",
    }
)


@dataclass(frozen=True, kw_only=True)
class Shape:
    """What `up` can be asked for."""

    host: str = "127.0.0.1"
    port: int = 8080
    zones: int = 3
    devices_per_zone: int = 2
    workers: int = 2
    xen: bool = True
    """With a controller, and with the hosts of `hypervisor`."""
    xen_port: int = 0
    """Port of the simulated hosts, each at an address of its own; 0: not chosen yet, or there are none."""
    hypervisor: str = SIMULATOR
    """SIMULATOR: simulated Xen pools, one a zone. LIBVIRT: real guests; simulated pools stay only while they are in use."""
    device_classes: str = ""
    """The classes of each zone's devices in a new cluster, such as `ssd,hdd,hdd`. Afterwards only the ring has them."""

    def __post_init__(self) -> None:
        if self.device_classes and not set(self.device_classes.split(",")) <= {"ssd", "hdd"}:
            raise UsageError(
                f"device-classes {self.device_classes!r}: write ssd or hdd for each device, as ssd,hdd,hdd"
            )
        for name, most in (
            ("port", 65535),
            ("zones", ZONES_MAX),
            ("devices_per_zone", DEVICES_PER_ZONE_MAX),
            ("workers", min(WORKERS_MAX, PROXY_WRITER_LAST)),
        ):
            if not 1 <= getattr(self, name) <= most:
                raise UsageError(f"{name.replace('_', '-')} {getattr(self, name)} is outside 1..{most}")
        if not 0 <= self.xen_port <= 65535:
            raise UsageError(f"xen-port {self.xen_port} is outside 1..65535")
        if self.hypervisor not in (SIMULATOR, LIBVIRT):
            raise UsageError(f"hypervisor {self.hypervisor!r} is neither {SIMULATOR} nor {LIBVIRT}")

    @property
    def has_hosts(self) -> bool:
        """Whether it runs real guests."""
        return self.xen and self.hypervisor == LIBVIRT

    @property
    def has_simulator(self) -> bool:
        return self.xen and (self.hypervisor == SIMULATOR or self.xen_port != 0)

    @property
    def replicas(self) -> int:
        return min(REPLICAS_MAX, self.zones * self.devices_per_zone)


@dataclass(frozen=True)
class DevicePlace:
    zone: int
    name: str
    port: int


@dataclass(frozen=True)
class DataDirectory:
    """The paths of a data directory, and what it was made with."""

    path: Path

    @property
    def shape_file(self) -> Path:
        """What `up` was asked for; the directory is complete once it is there."""
        return self.path / "cluster.toml"

    @property
    def key_file(self) -> Path:
        return self.path / "cluster.key"

    @property
    def ring_file(self) -> Path:
        return self.path / "cluster.ring"

    @property
    def config_dir(self) -> Path:
        return self.path / "config"

    @property
    def devices_dir(self) -> Path:
        return self.path / "devices"

    @property
    def run_dir(self) -> Path:
        """The folder of sockets and the lock."""
        return self.path / "run"

    @property
    def logs_dir(self) -> Path:
        return self.path / "logs"

    @property
    def credentials_file(self) -> Path:
        """The first user's keys, as shell lines."""
        return self.path / "credentials.env"

    @property
    def maintenance_file(self) -> Path:
        """Exists while this node is in maintenance. The node's agent keeps it up to date."""
        return self.member_file.with_name("maintenance")

    @property
    def member_file(self) -> Path:
        """There if this is the state folder of `ringstead node`."""
        return self.path / "node.json"

    @property
    def exists(self) -> bool:
        return self.shape_file.exists()

    def config_file(self, name: str) -> Path:
        return self.config_dir / f"{name}.toml"


def open_directory(directory: DataDirectory, asked: dict[str, Any]) -> tuple[Shape, list[str]]:
    """Make the data directory, or read what it was made with; -> its shape, and what to tell the operator.

    `asked` holds the options that were given. Raises RingsteadError where the directory is something else.
    """
    if not directory.exists:
        listed = {"devices_per_zone": asked["device_classes"].count(",") + 1} if asked.get("device_classes") else {}
        shape = with_xen_port(Shape(**listed | asked))
        _make(directory, shape)
        return shape, []
    made = load_shape(directory)
    shape, notes = reconcile(made, asked)
    shape = with_xen_port(shape)
    if shape != made:
        write_shape(directory, shape)
    _write_configs(directory, shape, None)
    return shape, notes


def reconcile(made: Shape, asked: dict[str, Any]) -> tuple[Shape, list[str]]:
    """What a start with these options runs, on a directory that was made like this; and what to say about it."""
    notes: list[str] = []
    follow: dict[str, Any] = {}
    for name, value in asked.items():
        was = getattr(made, name)
        if value == was:
            continue
        option = name.replace("_", "-")
        if name == "hypervisor" and was == LIBVIRT:
            raise UsageError("this cluster has real hosts, and keeps them; choose another --data for the simulator")
        if name == "device_classes":
            notes.append(f"--{option} is for a new cluster; `ringstead ring set_class` changes this one.")
        elif name in ("zones", "devices_per_zone") and value < was:
            notes.append(
                f"--{option} {value} is not done: this cluster has {was}, and its data lies accordingly; to empty what "
                "is too much: `ringstead ring drain`, then `ringstead rebalance start`."
            )
        else:
            notes.append(f"--{option} is {value} from now on (it was {was}).")
            follow[name] = value
    return dataclasses.replace(made, **follow), notes


def with_xen_port(shape: Shape) -> Shape:
    """The shape with a port for the simulated hosts, if it has them and none was chosen."""
    if not shape.has_simulator or shape.xen_port:
        return shape
    return dataclasses.replace(shape, xen_port=free_port_range(NODE, shape.port + XEN_PORT_OFFSET, 1))


def is_simulated(shape: Shape, pool_url: str) -> bool:
    return pool_url.startswith("http://127.") and pool_url.rstrip("/").endswith(f":{shape.xen_port}")


def load_shape(directory: DataDirectory) -> Shape:
    """What the directory was made with. Raises RingsteadError."""
    path = directory.shape_file
    try:
        document = toml_document(text_of(path.read_bytes()))
    except FileNotFoundError:
        raise RingsteadError(
            f"{directory.path} holds no cluster; name yours with --data or $RINGSTEAD_DATA, or create one with "
            f"`ringstead up --data {directory.path}`"
        ) from None
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror or error}") from error
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from error
    version = document.pop("version", None)
    if version != FORMAT_VERSION:
        raise ConfigError(f"{path}: written by another version of Ringstead (format {version!r}, not {FORMAT_VERSION})")
    fields = {field.name: type(field.default) for field in dataclasses.fields(Shape)}
    for name, value in document.items():
        if fields.get(name) is not type(value):
            raise ConfigError(f"{path}: {name} = {value!r} makes no sense")
    return Shape(**document)


def device_names(shape: Shape) -> list[tuple[int, str]]:
    """Zone and name of each device, in the order of their ids."""
    return [
        (zone, f"z{zone}d{number}")
        for zone in range(1, shape.zones + 1)
        for number in range(1, shape.devices_per_zone + 1)
    ]


def service_names(shape: Shape) -> dict[str, list[str]]:
    """The services that run, by kind, in the order in which they start."""
    return {
        "storage": [f"storage-{name}" for _, name in device_names(shape)],
        "daemons": ["daemons"],
        "proxy": [f"proxy-{number}" for number in range(1, shape.workers + 1)],
        **({"xensim": ["xensim"]} if shape.has_simulator else {}),
        **({"controller": ["controller"]} if shape.xen else {}),
    }


def _make(directory: DataDirectory, shape: Shape) -> None:
    try:
        directory.path.mkdir(parents=True, exist_ok=True, mode=0o750)
        present = {entry.name for entry in directory.path.iterdir() if not entry.name.startswith(".")}
    except OSError as error:
        raise RingsteadError(f"{directory.path}: {error.strerror}") from error
    devices = directory.devices_dir
    if present - _OURS or (devices.exists() and any(devices.iterdir())):
        raise RingsteadError(f"{directory.path} is not empty and holds no cluster; choose another --data")
    for folder, mode in (
        (directory.run_dir, 0o700),
        (directory.logs_dir, 0o750),
        (directory.config_dir, 0o750),
        (devices, 0o750),
    ):
        folder.mkdir(exist_ok=True, mode=mode)
    base_port = free_port_range(NODE, shape.port, shape.zones * shape.devices_per_zone)
    places = [DevicePlace(zone, name, base_port + i) for i, (zone, name) in enumerate(device_names(shape))]
    make_cluster_key(directory.key_file)
    _write_ring(directory, shape, places)
    for stale in directory.config_dir.glob("*.toml"):
        stale.unlink()
    _write_configs(directory, shape, places)
    write_shape(directory, shape)


def _write_ring(directory: DataDirectory, shape: Shape, places: list[DevicePlace]) -> None:
    from ring.builder.new_ring import build_ring
    from ring.device_classes import with_class
    from ring.ring import save
    from ring.topology import Device

    devices = [
        Device(index, 1, place.zone, NODE, place.port, place.name, DEVICE_WEIGHT) for index, place in enumerate(places)
    ]
    classes = shape.device_classes.split(",")
    devices = [with_class(one, classes[min(one.id % shape.devices_per_zone, len(classes) - 1)]) for one in devices]
    ring = build_ring(devices, PART_POWER, shape.replicas, secrets.randbits(63))
    save(directory.ring_file, ring)


def _write_configs(directory: DataDirectory, shape: Shape, places: list[DevicePlace] | None) -> None:
    """Make the files that are missing, and bring host and port into the proxies'. `places` is given for a new cluster."""
    common = common_settings(directory)
    for place in places or ():
        write_storage_config(directory, place, create_devices=False)
    names = service_names(shape)
    for name in names["daemons"]:
        if not directory.config_file(name).exists():
            write_config(
                directory,
                DaemonsConfig(
                    **common(name),
                    devices_dir=directory.devices_dir,
                    state_file=directory.path / "daemons.json",
                    **FULL_SPEED_REPAIR,
                ),
            )
    _write_controller(directory, shape, common)
    for index, name in enumerate(names["proxy"]):
        path = directory.config_file(name)
        if path.exists():
            present = load(ProxyConfig, path)
            if (present.listen, present.port) != (shape.host, shape.port):
                write_config(directory, dataclasses.replace(present, listen=shape.host, port=shape.port))
        else:
            proxy = ProxyConfig(
                **common(name),
                devices_dir=directory.devices_dir,
                listen=shape.host,
                port=shape.port,
                writer=PROXY_WRITER_FIRST + index,
            )
            write_config(directory, proxy)


def _write_controller(directory: DataDirectory, shape: Shape, common: Any) -> None:
    """The controller's file, where there is to be a controller; its simulator is where the shape has it."""
    path = directory.config_file("controller")
    url = f"http://{NODE}:{shape.xen_port}" if shape.xen else ""
    if shape.has_hosts:
        _write_hosts(directory, shape, common)
    elif path.exists():
        present = load(ControllerConfig, path)
        if shape.xen and present.simulator not in ("", url):
            write_config(directory, dataclasses.replace(present, simulator=url))
    elif shape.xen:
        write_config(directory, dataclasses.replace(_new_controller(directory), simulator=url, **_FOR_SIMULATOR))


def _new_controller(directory: DataDirectory) -> ControllerConfig:
    return ControllerConfig(
        **common_settings(directory)("controller"),
        data_dir=directory.path / "scheduler",
        devices_dir=directory.devices_dir,
        topology_file=directory.path / "ring.toml",
    )


def _write_hosts(directory: DataDirectory, shape: Shape, common: Any) -> None:
    """Make the hosts' folders and any missing settings of their agents, and point the controller at the hosts."""
    folder = HostsFolder(directory.path)
    make_folder(folder)
    addresses = {}
    for number in folder.numbers:
        if not (path := directory.config_file(f"compute-{number}")).exists():
            write_config(directory, compute_config(folder, number, shape.zones, common(path.stem)))
        agent = load(ComputeConfig, path)
        addresses[agent.host_name] = agent.address
    write_hosts(folder.list_file, addresses)
    path = directory.config_file("controller")
    config = load(ControllerConfig, path) if path.exists() else _new_controller(directory)
    if config.hosts_file is None:
        undone = {k: getattr(ControllerConfig, k) for k, value in _FOR_SIMULATOR.items() if getattr(config, k) == value}
        config = dataclasses.replace(config, hosts_file=folder.list_file, default_ssh_key_file=folder.public_key_file)
        write_config(directory, dataclasses.replace(config, simulator="", **undone))


def write_storage_config(
    directory: DataDirectory, place: DevicePlace, config: StorageConfig | None = None, *, create_devices: bool = True
) -> None:
    """Write the settings of a device's service: `config`, or new ones with this `create_devices`."""
    name = f"storage-{place.name}"
    write_config(
        directory,
        config
        or StorageConfig(
            **common_settings(directory)(name),
            devices_dir=directory.devices_dir,
            devices=(place.name,),
            listen=f"{NODE}:{place.port}",
            create_devices=create_devices,
        ),
    )


def common_settings(directory: DataDirectory) -> Any:
    """A function from the name of a service to the settings that all services of this directory have."""

    def common(name: str) -> dict[str, Any]:
        return {
            "name": name,
            "ring_file": directory.ring_file,
            "cluster_key_file": directory.key_file,
            "node": NODE,
            "socket_dir": directory.run_dir,
            "log_file": directory.logs_dir / f"{name}.log",
        }

    return common


def write_config(directory: DataDirectory, config: ServiceConfig) -> None:
    """Write the file of a service, with what differs from the defaults."""
    write_private(
        directory.config_file(config.name), render(config, base=directory.config_dir.absolute(), defaults=False)
    )


def write_shape(directory: DataDirectory, shape: Shape) -> None:
    lines = [
        "# What this cluster was made with. `ringstead up` reads it; nothing else does.",
        f"version = {FORMAT_VERSION}",
    ]
    values = dataclasses.asdict(shape)
    del values["device_classes"]
    if shape.hypervisor == SIMULATOR:
        del values["hypervisor"]  # earlier versions refuse the key
    lines += [f"{name} = {literal(value)}" for name, value in values.items()]
    write_private(directory.shape_file, "\n".join(lines) + "\n")


def remove_stale_sockets(directory: DataDirectory, running: str = "") -> None:
    """Remove the sockets of all services but `running`. Call it with the supervisor's lock held."""
    for pattern in ("*.sock", "*.control", "*.changes", "*.collector", "*.relay"):
        for path in directory.run_dir.glob(pattern):
            if path.stem != running:
                path.unlink(missing_ok=True)


assert BACKGROUND_WRITER_FIRST > PROXY_WRITER_FIRST + WORKERS_MAX

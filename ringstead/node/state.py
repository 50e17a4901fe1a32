"""A node's state folder. It is laid out like the data directory of `ringstead up`, so all commands work on it.

What differs:

    node.json     this node's entry in the cluster record, as it was last seen: a node starts without asking anybody
    node.first    the cluster's first record, until the first node has stored it
    node.left     there once the node was taken out of the cluster
    hosts.toml    the cluster's compute hosts, for the controller
    controllers.json  whether this node was chosen for a controller, and where the others are
    cluster-address   the address that clients share, for the certificate
    node.unlisted there while the other nodes refuse this one
    identity.pem  this node's own key
    tls/          certificates, and the list of the nodes' certificates
    devices/NAME  symbolic links to the disks
    config/       written from node.toml at every start

Invariant: devices are made by commands only. A service never makes one, so it can't mistake the empty mount point of a
missing disk for a new disk.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from ring.durable import sync_directory
from ringstead.errors import ConfigError
from ringstead.node.certificates import issue_all, issue_date
from ringstead.node.controllers.assignment import Assignment
from ringstead.node.controllers.choice import AUTOMATIC, AUTOMATIC_LEASE_S
from ringstead.node.controllers.following import standby_obstacle
from ringstead.node.hosts import compute_address
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.standing import left_file
from ringstead.node.record import Member, as_plain
from ringstead.node.settings import NodeSettings, load_settings
from ringstead.one_machine.layout import DataDirectory, Shape, common_settings, load_shape, write_shape
from ringstead.processes.sockets import tcp_address
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config import (
    ApiConfig,
    ComputeConfig,
    ControllerConfig,
    DaemonsConfig,
    ProxyConfig,
    ServiceConfig,
    StorageConfig,
    split_port,
)
from ringstead.settings.config_file import render
from ringstead.settings.wire_tls import TlsFiles
from storage_node.device.device import Device

AGENT: Final = "agent"
COMPUTE: Final = "compute"
_WRITERS: Final = {AGENT: -1, "daemons": -2, "controller": -3, "api": -4}
"""Indexes into a member's writer numbers. Proxies count from the front."""


@dataclass(frozen=True)
class Node:
    settings: NodeSettings
    member: Member
    assignment: Assignment = field(default_factory=Assignment)

    @classmethod
    def load(cls, file: Path) -> Node:
        """Load the node from its node.toml and its state folder. Raises ConfigError, OSError."""
        settings = load_settings(file)
        state = settings.config.state_dir
        return cls(settings, _read_member(DataDirectory(state)), Assignment.read(state))

    def refreshed(self) -> Node:
        """Return the node with the same settings, and with the disks and the assignment that it has now."""
        return replace(self, member=_read_member(self.directory), assignment=Assignment.read(self.directory.path))

    def with_controller_reread(self) -> Node:
        """Return the node with what node.toml now says about the controller, and all else unchanged. Raises ConfigError."""
        old, new = self.settings, load_settings(self.settings.file)
        config = replace(
            old.config, run_controller=new.config.run_controller, standby_controller=new.config.standby_controller
        )
        tables = {**old.tables, "controller": new.tables.get("controller", {})}
        return replace(self, settings=replace(old, config=config, tables=tables))

    @property
    def runs_controller(self) -> bool:
        """Whether its node.toml or the cluster gives it a controller."""
        config = self.settings.config
        may_stand_by = config.standby_controller and not standby_obstacle(self.settings)
        return config.run_controller or (self.assignment.chosen and may_stand_by)

    @property
    def directory(self) -> DataDirectory:
        return DataDirectory(self.settings.config.state_dir)

    @property
    def tls(self) -> TlsFiles:
        return TlsFiles(self.directory.key_file)

    @property
    def keys(self) -> KeyFiles:
        return KeyFiles(self.directory.key_file, self.member)

    @property
    def first_record_file(self) -> Path:
        return self.directory.path / "node.first"

    @property
    def left_file(self) -> Path:
        return left_file(self.directory.key_file)

    @property
    def hosts_file(self) -> Path:
        return self.directory.path / "hosts.toml"

    @property
    def cluster_address_file(self) -> Path:
        return self.directory.path / "cluster-address"

    def cluster_address(self) -> str:
        """Return the cluster's shared address as this node last saw it; empty if there is none. Raises OSError."""
        return self.cluster_address_file.read_text().strip() if self.cluster_address_file.exists() else ""

    def url(self, port: int, *, shared: bool = False) -> str:
        """Return the URL at which clients reach one of its ports. With `shared`, at the cluster's address, if it has one."""
        listen = self.settings.config.listen
        host = self.member.place.address if listen in ("0.0.0.0", "::") else listen
        host = (shared and self.cluster_address()) or host
        return f"{'https' if self.proxy().tls_certificate_file else 'http'}://{tcp_address(host, port)}"

    def writer(self, service: str) -> int:
        """The writer number of a service other than the proxies."""
        return self.member.writers[_WRITERS[service]]

    def disk_paths(self) -> dict[str, Path]:
        """Return where its disks are mounted, by their names."""
        return {disk.name: (self.directory.devices_dir / disk.name).resolve() for disk in self.member.disks}

    def proxy(self, index: int = 0) -> ProxyConfig:
        config = self.settings.config
        return self.settings.service(
            ProxyConfig,
            **self._common(f"proxy-{index + 1}"),
            writer=self.member.writers[index],
            listen=config.listen,
            port=config.port,
            tls_certificate_file=self.tls.https,
        )

    def compute(self) -> ComputeConfig:
        at = self.member.place
        return self.settings.compute(
            **self._common(COMPUTE),
            host_name=self.member.name,
            listen=compute_address(at),
            region=at.region,
            zone=at.zone,
            proxy_file=self.directory.config_file("proxy-1"),
        )

    def controller(self) -> ControllerConfig:
        """The settings of its controller, with the cluster's mode of failover."""
        mode = "" if standby_obstacle(self.settings) else self.assignment.failover
        config = self.settings.service(
            ControllerConfig,
            **self._common("controller"),
            data_dir=self.directory.path / "scheduler",
            api_file=self.directory.config_file("api"),
            hosts_file=self.hosts_file,
            lease_s=AUTOMATIC_LEASE_S if mode == AUTOMATIC else ControllerConfig.lease_s,
        )
        return replace(config, failover=mode or config.failover)

    def services(self) -> Iterator[ServiceConfig]:
        config, service, directory = self.settings.config, self.settings.service, self.directory
        for disk in self.member.disks:
            yield service(
                StorageConfig,
                **self._common(f"storage-{disk.name}"),
                devices=(disk.name,),
                listen=tcp_address(self.member.place.address, disk.port),
                create_devices=False,
            )
        yield from map(self.proxy, range(config.workers))
        yield service(DaemonsConfig, **self._common("daemons"), state_file=directory.path / "daemons.json")
        yield service(
            ApiConfig,
            **self._common("api"),
            listen=config.listen,
            port=config.api_port,
            proxy_file=directory.config_file("proxy-1"),
        )
        if self.runs_controller:
            yield self.controller()
        if config.run_compute:
            yield self.compute()

    def _common(self, name: str) -> dict[str, Any]:
        return {
            **common_settings(self.directory)(name),
            "node": self.member.place.address,
            "devices_dir": self.directory.devices_dir,
            **({"writer": self.writer(name)} if name in _WRITERS else {}),
        }

    def write_member(self) -> None:
        write_private(self.directory.member_file, json.dumps(as_plain(self.member), indent=1) + "\n")

    def write_services(self) -> Shape:
        """Write `config/` and cluster.toml; -> what the latter says."""
        directory, config = self.directory, self.settings.config
        wanted = {directory.config_file(service.name): service for service in self.services()}
        for path, service in wanted.items():
            text = render(service, base=directory.config_dir, defaults=False)
            write_private(path, f"# Written from node.toml at every start. Changes here are lost.\n{text}")
        for path in set(directory.config_dir.glob("*.toml")) - wanted.keys():
            path.unlink()
        before = load_shape(directory) if directory.exists else Shape()
        shape = replace(before, host=config.listen, port=config.port, workers=config.workers, xen=self.runs_controller)
        write_shape(directory, shape)
        return shape

    def write_certificates(self, now: datetime | None = None) -> None:
        """Issue them anew, for all names by which clients may ask for this machine. It also gets a missing identity.

        `now` is the time on which the cluster agrees. Without it they keep their dates.
        """
        config, proxy = self.settings.config, self.proxy()
        domains = (*proxy.s3_domains, *proxy.website_domains, *proxy.swift_domains)
        names = [*config.hostnames, socket.gethostname(), "localhost", "127.0.0.1", "::1", config.listen]
        names += [self.cluster_address(), *domains, *(f"*.{domain}" for domain in domains)]
        usable = [name for name in names if name and name.isascii() and name not in ("0.0.0.0", "::")]
        further = [split_port(ring)[0]] if (ring := self.compute().ring_listen) else []
        dated = now or issue_date(self.tls) or datetime.now(UTC)
        self.keys.ensure_identity(further)
        issue_all(self.tls, self.member.place.address, usable, dated, further)

    def attach(self, name: str, path: Path, *, replacement: bool = False) -> None:
        """Make an empty device on a disk and link to it. It counts as filling until it was compared with its peers."""
        self.link(name, path)
        Device.create(path, name, filling=True, replacement=replacement)

    def link(self, name: str, path: Path) -> None:
        """Say where the disk of this name is mounted."""
        link = self.directory.devices_dir / name
        draft = link.with_name(f".{name}.new")
        draft.unlink(missing_ok=True)
        draft.symlink_to(path)
        if link.is_dir() and not link.is_symlink():  # a device of a cluster that `up` made
            if link.resolve() == path:
                draft.unlink()
            else:
                link.rename(link.with_name(f"{name}.replaced"))
        if draft.is_symlink():
            draft.replace(link)
        sync_directory(link.parent)


def backup_writer(directory: DataDirectory) -> int:
    """Return the writer number of the backup worker on the node with this state folder. Raises ConfigError.

    All of a node's numbers are taken, so it shares the node agent's. The two never write to the same container.
    """
    return _read_member(directory).writers[_WRITERS[AGENT]]


def _read_member(directory: DataDirectory) -> Member:
    try:
        return Member.of(json.loads(directory.member_file.read_bytes()))
    except (FileNotFoundError, ValueError, KeyError, TypeError) as error:
        raise ConfigError(
            f"{directory.member_file} is missing or damaged; check state_dir, or replace this node "
            "(`ringstead node replace` on another one)"
        ) from error

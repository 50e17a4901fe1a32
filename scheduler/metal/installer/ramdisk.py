"""The ramdisk's main program: it finds the hardware, shows its key, and calls the cluster until it is told to leave."""

from __future__ import annotations

import logging
import os
import secrets
import signal
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Caller, Disk, Inventory, Leave, Order, Reply
from scheduler.metal.installer import hardware, network, orders
from scheduler.metal.installer.calling import TOO_OLD, Session
from scheduler.metal.installer.cluster import Cluster
from scheduler.metal.installer.orders import Machine
from scheduler.metal.installer.work import InstallError, Progress, log, read_text, run


class Installer:
    """`facts` is the inventory without its disks. `leave` is set once the cluster knows that the ramdisk ends."""

    def __init__(self, cluster: Cluster, machine: Machine, facts: Inventory, secret: str) -> None:
        self._cluster, self._machine, self._secret = cluster, machine, secret
        self.session = Session(cluster, secret, self._carry_out)
        self.facts = facts
        self.leave: Leave | None = None
        self._leaving: Order | None = None
        self._attached: Sequence[Disk] = ()
        self._disks: tuple[Disk, ...] = ()

    def call(self) -> Reply | None:
        if not self.session.is_working and self._machine.list_disks() != self._attached:
            self._inspect()
        report = self.session.report
        reply = self.session.call(Caller.RAMDISK, report, replace(self.facts, disks=self._disks))
        if reply is not None and report.is_ended and self._leaving is not None and report.order_id == self._leaving.id:
            self.leave = self._leaving.leave
        return reply

    def _inspect(self) -> None:
        self._attached = self._machine.list_disks()
        self._disks = self._machine.inspect()
        for disk in self._disks:
            log.info(
                "disk %s (%s): %s", disk.name, disk.serial or "no serial number", ", ".join(disk.contents) or "empty"
            )

    def _carry_out(self, order: Order, progress: Progress) -> None:
        if order.leave is not None:
            self._leaving = order
            return
        try:
            if order.write_image is not None:
                orders.write_image(order.write_image, self._machine, self._cluster, progress)
            elif order.erase is not None:
                orders.erase(order.erase, self._machine, progress)
            elif order.install_node is not None:
                orders.install_node(order.install_node, self._machine, self._cluster, self._secret, progress)
            else:
                raise InstallError(TOO_OLD)
        finally:
            self._inspect()


class Screens(logging.Handler):
    """Writes to the screen and the serial console. Each line has the key, so that it never scrolls away."""

    def __init__(self, key: str) -> None:
        super().__init__()
        self._key = key
        self._descriptors = []
        for name in read_text(Path("/sys/class/tty/console/active")).split():
            with suppress(OSError):
                self._descriptors.append(os.open(f"/dev/{name}", os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK))

    def emit(self, record: logging.LogRecord) -> None:
        for line in record.getMessage().splitlines():
            text = f"[key {self._key}] {''.join(filter(str.isprintable, line))}\n"
            for descriptor in self._descriptors:
                with suppress(OSError):  # nobody may be reading a serial line
                    os.write(descriptor, text.encode())


def _with_nics(facts: Inventory, cluster: Cluster) -> Inventory:
    """The calling NIC is the one with the address that the kernel would use for a server."""
    own = cluster.own_address()
    nics = network.read_nics(own)
    calling = next((nic for nic in nics if nic.address.startswith(f"{own}/")), None)
    if calling is None:
        return replace(facts, nics=nics, boot_mac="")
    return replace(facts, nics=nics, boot_mac=calling.mac, dns=network.read_dns(calling.name))


def read_options(command_line: str) -> tuple[Cluster, network.Network]:
    """Raises ValueError."""
    options = {name: value for name, _, value in (word.partition("=") for word in command_line.split())}
    if not options.get("ringstead.servers") or not options.get("ringstead.ca"):
        raise ValueError("it names no cluster; get the ISO from `ringstead machine image`")
    cluster = Cluster(options["ringstead.servers"].split(","), options["ringstead.ca"])
    return cluster, network.Network(options.get("BOOTIF", ""), options.get("ringstead.ip", ""))


def serve(cluster: Cluster, links: network.Network, secret: str) -> Leave:
    facts, drivers = hardware.describe(), hardware.Drivers()
    installer = Installer(cluster, Machine(hardware.list_disks, facts.firmware), facts, secret)
    log.addHandler(installer.session.log)
    log.info("Ringstead installer on %s, %s. It writes to no disk without an order.", facts.product, facts.firmware)
    attached = None
    while drivers.load() or attached != hardware.list_disks():  # USB and some controllers take seconds to find disks
        links.connect()
        attached = hardware.list_disks()
        installer.session.pause()
    while installer.leave is None:
        drivers.load()
        if not installer.session.is_working:
            known, installer.facts = installer.facts.nics, _with_nics(facts, cluster)
            for nic in installer.facts.nics:
                if nic not in known:
                    log.info(
                        "NIC %s (%s): %s",
                        nic.name,
                        nic.mac,
                        nic.address or ("no address yet" if nic.has_link else "no link"),
                    )
        if not installer.facts.boot_mac or installer.call() is None:
            links.connect()
        if installer.leave is None:
            installer.session.pause()
    return installer.leave


def main() -> None:
    secret = secrets.token_hex(32)
    log.setLevel(logging.INFO)
    log.addHandler(Screens(protocol.key_of(secret)))
    try:
        cluster, links = read_options(read_text(Path("/proc/cmdline")))
    except ValueError as error:
        log.info("the kernel's command line is wrong: %s", error)
    else:
        leave = serve(cluster, links, secret)
        log.info("%s", "switching off" if leave.power_off else "restarting")
        os.sync()
        run("poweroff" if leave.power_off else "reboot", "-f")
    signal.pause()  # init would start this again


if __name__ == "__main__":
    main()

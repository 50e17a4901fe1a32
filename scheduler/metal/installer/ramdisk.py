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

from ringstead_common.control_characters import remove_unprintable
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Caller, Disk, Inventory, Leave, Order, Reply
from scheduler.metal.installer import hardware, network, orders
from scheduler.metal.installer.calling import TOO_OLD, Session
from scheduler.metal.installer.cluster import Cluster
from scheduler.metal.installer.orders import Machine
from scheduler.metal.installer.work import InstallError, Progress, log, read_text, run


class Installer:
    """The ramdisk's side of the calls: it reports the inventory, and carries out the orders.

    `facts` is the inventory without its disks. `leave` is set once the cluster knows that the ramdisk ends.
    """

    def __init__(self, cluster: Cluster, machine: Machine, facts: Inventory, secret: str) -> None:
        self._cluster = cluster
        self._machine = machine
        self._secret = secret
        self.session = Session(cluster, secret, self._carry_out)
        self.facts = facts
        self.leave: Leave | None = None
        self._leaving: Order | None = None
        self._attached: Sequence[Disk] = ()
        self._disks: tuple[Disk, ...] = ()

    def call(self) -> Reply | None:
        """Call the cluster once with the inventory, and return its reply; None if no server answers.

        The disks are inspected again first if others are attached now.
        """
        if not self.session.is_working and self._machine.list_disks() != self._attached:
            self._inspect()
        report = self.session.report
        reply = self.session.call(Caller.RAMDISK, report, replace(self.facts, disks=self._disks))
        leaving = self._leaving
        has_reported_end = reply is not None and report.is_ended
        if has_reported_end and leaving is not None and report.order_id == leaving.id:
            self.leave = leaving.leave
        return reply

    def _inspect(self) -> None:
        """Read anew what is on each disk, for the inventory and the log."""
        self._attached = self._machine.list_disks()
        self._disks = self._machine.inspect()
        for disk in self._disks:
            contents = ", ".join(disk.contents) or "empty"
            log.info("disk %s (%s): %s", disk.name, disk.serial or "no serial number", contents)

    def _carry_out(self, order: Order, progress: Progress) -> None:
        """Do what an order says, and inspect the disks again afterwards. An order to leave is only noted."""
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
        """Write each line of a log record to all consoles, after the installer's key."""
        for line in record.getMessage().splitlines():
            text = f"[key {self._key}] {remove_unprintable(line)}\n"
            for descriptor in self._descriptors:
                with suppress(OSError):  # nobody may be reading a serial line
                    os.write(descriptor, text.encode())


def _with_nics(facts: Inventory, cluster: Cluster) -> Inventory:
    """Return the inventory with the present NICs, and with the MAC and DNS servers of the one that calls.

    That is the NIC with the address that the kernel would use for a server.
    """
    own = cluster.own_address()
    nics = network.read_nics(own)
    calling = next((nic for nic in nics if nic.address.startswith(f"{own}/")), None)
    if calling is None:
        return replace(facts, nics=nics, boot_mac="")
    return replace(facts, nics=nics, boot_mac=calling.mac, dns=network.read_dns(calling.name))


def read_options(command_line: str) -> tuple[Cluster, network.Network]:
    """Read the cluster's servers and CA, and the network's settings, from the kernel's command line. Raises ValueError."""
    options = {}
    for word in command_line.split():
        name, _, value = word.partition("=")
        options[name] = value
    if not options.get("ringstead.servers") or not options.get("ringstead.ca"):
        raise ValueError("it names no cluster; get the ISO from `ringstead machine image`")
    cluster = Cluster(options["ringstead.servers"].split(","), options["ringstead.ca"])
    return cluster, network.Network(options.get("BOOTIF", ""), options.get("ringstead.ip", ""))


def serve(cluster: Cluster, links: network.Network, secret: str) -> Leave:
    """Find the hardware, then call the cluster and carry out its orders, until it says to leave. Returns that order."""
    facts = hardware.describe()
    drivers = hardware.Drivers()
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
            known = installer.facts.nics
            installer.facts = _with_nics(facts, cluster)
            for nic in installer.facts.nics:
                if nic not in known:
                    link = "no address yet" if nic.has_link else "no link"
                    log.info("NIC %s (%s): %s", nic.name, nic.mac, nic.address or link)
        if not installer.facts.boot_mac or installer.call() is None:
            links.connect()
        if installer.leave is None:
            installer.session.pause()
    return installer.leave


def main() -> None:
    """Run the installer under a new secret, and restart the machine or switch it off when the cluster says so."""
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

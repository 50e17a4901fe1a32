"""`ringstead certificate`: what load balancers terminate TLS with."""

from __future__ import annotations

import json
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, TextIO

import click

from ringstead.commands.cloud.client import Controller, cloud_command, given, owner_option, project_option, say, table
from ringstead.commands.groups import Group

if TYPE_CHECKING:
    from scheduler.records.balancers import CertificateRecord


def _domains(record: CertificateRecord) -> str:
    return "".join(record.domains[:1]) + (f" +{len(record.domains) - 1}" if record.domains[1:] else "")


def _expiry(record: CertificateRecord) -> str:
    return f"{datetime.fromtimestamp(record.expires_s, UTC):%Y-%m-%d}"


@click.group(cls=Group)
def certificate() -> None:
    """Certificates with which load balancers terminate TLS."""


@certificate.command()
@click.argument("name")
@click.argument("files", nargs=-1, required=True, type=click.File("rb"), metavar="FILE...")
@click.option(
    "--passphrase-file",
    type=click.File(errors="replace"),
    metavar="FILE",
    help="File with the key's passphrase on its first line; - is standard input.",
)
@owner_option
@cloud_command
def add(
    name: str,
    files: tuple[BinaryIO, ...],
    passphrase_file: TextIO | None,
    project: str,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Store a certificate with its private key, which can't be read back.

    Name one PKCS#12 file, or PEM files with the certificate, its key and its chain in any order.
    """
    from scheduler.networks.balancers.certificates import FILE_BYTES_MAX
    from scheduler.requests.certificates import CreateCertificate

    content = b"\n".join(each.read(FILE_BYTES_MAX + 1) for each in files)[: FILE_BYTES_MAX + 1]
    passphrase = passphrase_file.readline(1024).rstrip("\r\n") if passphrase_file else ""
    record = Controller(data, config).call(CreateCertificate(name, project, content, passphrase))
    say(asdict(record), f"certificate {record.name}: {_domains(record)}, until {_expiry(record)}", as_json=as_json)


@certificate.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List certificates, when they expire, and who uses them."""
    from scheduler.requests.certificates import ListCertificates

    listed = Controller(data, config).call(ListCertificates(**given(project=project)))
    if as_json:
        click.echo(json.dumps([{**asdict(each.record), "balancers": each.balancers} for each in listed]))
        return
    rows = [
        (each.record.name, each.record.project, _domains(each.record), _expiry(each.record), ", ".join(each.balancers))
        for each in listed
    ]
    table(("NAME", "PROJECT", "DOMAINS", "EXPIRES", "USED BY"), rows)


@certificate.command()
@click.argument("name")
@owner_option
@cloud_command
def delete(name: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a certificate that no listener uses."""
    from scheduler.requests.certificates import DeleteCertificate

    record = Controller(data, config).call(DeleteCertificate(name, project))
    say(asdict(record), f"certificate {record.name} is deleted", as_json=as_json)

"""`ringstead certificate`: what load balancers terminate TLS with."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, BinaryIO, TextIO

import click

from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import list_command, no_footer
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates

if TYPE_CHECKING:
    from scheduler.answers.as_json.balancers import CertificateJson, CertificateRecordJson

    class FlatCertificate(CertificateRecordJson):
        """A certificate as `list --json` prints it."""

        balancers: list[str]


def _flat(details: CertificateJson) -> FlatCertificate:
    return {**details["record"], "balancers": details["balancers"]}


def _domains(record: CertificateRecordJson) -> str:
    """Return a certificate's first domain, and how many more it has: `example.org +2`."""
    domains = record["domains"]
    if len(domains) > 1:
        return f"{domains[0]} +{len(domains) - 1}"
    return domains[0] if domains else ""


def _expiry(record: CertificateRecordJson) -> str:
    return f"{datetime.fromtimestamp(record['expires_s'], UTC):%Y-%m-%d}"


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
@owner_command
def add(session: Session, name: str, files: tuple[BinaryIO, ...], passphrase_file: TextIO | None, project: str) -> None:
    """Store a certificate with its private key, which can't be read back.

    Name one PKCS#12 file, or files with the certificate, its key and its chain in any order: PEM, DER or PKCS#7.
    """
    from scheduler.networks.balancers.certificates import FILE_BYTES_MAX, BadCertificate, as_pem

    content = b""
    for file in files:
        data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise UsageError(
                f"{file.name}: a certificate with its key and chain has at most {FILE_BYTES_MAX >> 10} KiB"
            )
        try:
            content += as_pem(data).encode() if len(files) > 1 else data
        except BadCertificate as error:
            raise UsageError(f"{file.name}: {error}") from None
    passphrase = passphrase_file.readline(1024).rstrip("\r\n") if passphrase_file else ""
    record = session.send(CreateCertificate(name, project, content, passphrase))["answer"]
    session.say(record, f"certificate {record['name']}: {_domains(record)}, until {_expiry(record)}")


_COLUMNS: ColumnsOf[FlatCertificate] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "DOMAINS": _domains,
    "EXPIRES": _expiry,
    "USED BY": lambda each: ", ".join(each["balancers"]),
}
list_ = list_command(
    certificate,
    ListCertificates,
    "List certificates, when they expire, and who uses them.",
    lambda answer: [_flat(each) for each in answer["answer"]],
    _COLUMNS,
    footer=no_footer,
)


@certificate.command()
@click.argument("name")
@owner_command
def delete(session: Session, name: str, project: str) -> None:
    """Delete a certificate that no listener uses."""
    record = session.send(DeleteCertificate(name, project))["answer"]
    session.say(record, f"certificate {record['name']} is deleted")

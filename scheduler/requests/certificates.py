"""Requests about TLS certificates, and about the other secrets of the key manager."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.balancers import CertificateJson, CertificateRecordJson
    from scheduler.answers.networks import CertificateDetails, SecretContainer, StackSecret
    from scheduler.records.network.balancers import CertificateRecord


class CreateCertificate(
    InProject["CertificateRecord", AnswerJson["CertificateRecordJson"]], action="certificate.create"
):
    """`content` is PKCS#12, or PEM with the certificate, its private key and its chain in any order."""

    content: bytes = field(default=b"", repr=False)
    passphrase: str = field(default="", repr=False)
    any_name: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    id: str = field(default="", kw_only=True)


class ListCertificates(
    Request["tuple[CertificateDetails, ...]", AnswerJson["list[CertificateJson]"]], action="certificate.list"
):
    """List all certificates, or those of a project."""

    project: str = ""
    id: str = ""
    with_balancers: bool = True


class DeleteCertificate(
    InProject["CertificateRecord", AnswerJson["CertificateRecordJson"]], action="certificate.delete"
):
    """Remove a certificate that no listener uses, with its key."""


class ListSecretContainers(Request["tuple[SecretContainer, ...]"], action="certificate.container-list"):
    """List the generic containers that the stacks of a project have made."""

    project: str = ""
    id: str = ""


class ShowStackSecret(InProject["StackSecret"], action="certificate.secret-show"):
    """Describe a secret that a stack holds. `name` is its id. One that has expired is not found."""


class ReadStackSecret(InProject[bytes], action="certificate.secret-payload", reads=True):
    """Return the payload of such a secret, unless it is a private key. Readers and restricted credentials may not."""

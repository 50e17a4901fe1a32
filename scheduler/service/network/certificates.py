"""Certificates for load balancers that terminate TLS: what can be asked for. No request returns a private key."""

from __future__ import annotations

from datetime import UTC, datetime

from sqlalchemy import Connection

from scheduler.answers.networks import CertificateDetails
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.networks.balancers.certificates import BadCertificate, parse_apart
from scheduler.networks.balancers.configuration import read_configurations
from scheduler.records import store
from scheduler.records.network.balancers import CertificateRecord
from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import InUse, TransactionContext


def _details(connection: Connection, records: list[CertificateRecord], **where: str) -> tuple[CertificateDetails, ...]:
    used = {
        (key, each.record.name)
        for each in read_configurations(connection, **where)
        for listener in each.listeners
        for key, _ in listener.certificates
    }
    return tuple(CertificateDetails(r, tuple(sorted(name for key, name in used if key == r.id))) for r in records)


@handles(CreateCertificate)
@repeatable(CertificateRecord)
async def create_certificate(request: CreateCertificate, context: Context) -> CertificateRecord:
    try:
        bundle = await parse_apart(request.content, request.passphrase, project=request.project)
    except BadCertificate as error:
        raise RequestError(str(error)) from None

    def create(transaction: TransactionContext) -> CertificateRecord:
        if bundle.expires_s < transaction.now_s:
            raise RequestError(f"the certificate expired on {datetime.fromtimestamp(bundle.expires_s, UTC):%F}")
        record = CertificateRecord(
            id=request.id,
            name=request.name,
            project=request.project,
            domains=bundle.domains,
            issuer=bundle.issuer,
            fingerprint=bundle.fingerprint,
            expires_s=bundle.expires_s,
            created_s=transaction.now_s,
            labels=request.labels,
        )
        record = add_record(transaction, record, any_name=request.any_name)
        context.secrets.seal_certificate(transaction.connection, record.id, bundle.pem)
        return record

    return await context.request(create)


@handles(ListCertificates)
async def list_certificates(request: ListCertificates, context: Context) -> tuple[CertificateDetails, ...]:
    where = {"project": project} if (project := context.searched(request.project)) else {}

    def read(connection: Connection) -> tuple[CertificateDetails, ...]:
        records = context.visible("certificate", store.filtered(connection, CertificateRecord, id=request.id, **where))
        if not request.with_balancers:
            return tuple(CertificateDetails(each, ()) for each in records)
        return _details(connection, list(records), **where)

    return await context.read(read)


@handles(DeleteCertificate)
async def delete_certificate(request: DeleteCertificate, context: Context) -> CertificateRecord:
    def delete(transaction: TransactionContext) -> CertificateRecord:
        connection = transaction.connection
        ports.lock(connection)
        record = references.owned(connection, CertificateRecord, request.name, request.project)
        if users := _details(connection, [record], project=request.project)[0].balancers:
            raise InUse(f"load balancer {users[0]} uses certificate {record.name}; give it another one first")
        store.remove(connection, CertificateRecord, record.id)
        context.secrets.forget_certificate(connection, record.id)
        return record

    return await context.request(delete)

"""Certificates for load balancers that terminate TLS.

They are pasted, not sent as a file: a form with a file has its other fields in the query, which the audit log records.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Badge, Cell, Code, Done, Field, Form, Page, Table, Time
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.networks import CertificateDetails
from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates
from scheduler.transactions.display_names import displayed

routes = Routes()

_PATH: Final = "/networks/certificates"
_SOON_S: Final = 14 * 86400
_NEW: Final = Form(
    [
        things.name_field(),
        Field("chain", "Certificate and chain", "textarea", required=True, help="In PEM, such as fullchain.pem."),
        Field("key", "Private key", "textarea", help="In PEM, unless it is in the field above. It is never shown."),
        Field("passphrase", "Passphrase of the key", "password", advanced=True),
    ]
)


@routes.page(_PATH, "Certificates", cloud("certificate.list"))
async def all_certificates(visit: Visit) -> Page:
    def state(one: CertificateDetails) -> Cell:
        left_s = one.record.expires_s - visit.backend.clock()
        if left_s < 0:
            return Badge("expired", "bad")
        return Badge("expires soon", "warn") if left_s < _SOON_S else Badge("valid", "good")

    table = Table(
        await visit.ask(ListCertificates(things.scope(visit))),
        {
            "Name": lambda one: displayed(one.record),
            **things.project_column(visit),
            "State": state,
            "Domains": lambda one: tuple(map(Code, one.record.domains)),
            "Expires": lambda one: Time(one.record.expires_s),
            "Load balancers": lambda one: ", ".join(one.balancers),
        },
        empty="No certificates. A load balancer needs one to terminate TLS.",
        key=lambda one: things.key_of(one.record),
        actions=[f"{_PATH}/delete"],
        offers=lambda one, _: not one.balancers,
    )
    blocks = await with_hint(visit, table, ListCertificates, "certificates")
    return Page("Networks", blocks, buttons=things.list_buttons(visit, f"{_PATH}/create"), tabs=TABS)


@routes.action(f"{_PATH}/create", "Add certificate", cloud("certificate.create"), form=_NEW)
async def create(visit: Visit) -> Done:
    name, content = visit.text("new_name"), f"{visit.text('chain')}\n{visit.text('key', '')}\n".encode()
    made = await visit.ask(CreateCertificate(name, visit.project, content, visit.exact("passphrase", "")))
    return Done(f"Added certificate {made.name}")


@routes.action(f"{_PATH}/delete", "Delete", cloud("certificate.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted certificate {(await visit.ask(DeleteCertificate(*things.target(visit)))).name}")

"""How a form asks whether to trust the certificate of a pool's master or a BMC.

Such hosts usually sign their own certificates. So by default the form is sent twice. The first time, only a TLS handshake
is made, and the form shows the certificate. The second time, the form has the confirmed fingerprint, which is pinned.

Invariant: the pin is the fingerprint that the visitor saw. If the certificate has changed since, they are asked again.
"""

from __future__ import annotations

import ssl
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import trio
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from ringstead.api.console.frame.view import Block, Cell, Code, Custom, Done, Facts, Field, Refused, Time
from ringstead.api.console.frame.visit import Visit

HANDSHAKE_S_MAX: Final = 10.0
CONFIRM: Final = "confirm"
_CHOICES: Final = {
    CONFIRM: "Show the certificate and ask me",
    "system": "Trust the system's authorities",
    "ca": "Trust a CA file (under More options)",
    "off": "Don't check (insecure)",
}


def trust_fields(present: str = CONFIRM) -> list[Field]:
    """The choice, with the `verify` setting that is in force selected."""
    choices = _CHOICES if present in _CHOICES else {present: "Keep what is trusted now", **_CHOICES}
    return [
        Field("verify", "Certificate check", "select", value=present, choices=choices),
        Field("ca_file", "CA file", help="The path of a PEM file on the controller's machine.", advanced=True),
    ]


async def chosen_trust(visit: Visit, address_field: str, command: str = "") -> str | Done:
    """The service's `verify` setting, or the question to answer first. `command` prints the fingerprint on the host."""
    choice, ca_file = visit.text("verify", "system"), visit.text("ca_file", "")
    if (choice == "ca") != bool(ca_file):
        raise Refused("To use a CA file, choose it as the certificate check and enter its path.", field="ca_file")
    if choice != CONFIRM:
        return f"ca:{ca_file}" if ca_file else choice
    host, port = _endpoint(visit.text(address_field), address_field)
    try:
        with trio.fail_after(HANDSHAKE_S_MAX):
            read = partial(ssl.get_server_certificate, (host, port), timeout=HANDSHAKE_S_MAX)
            pem = await trio.to_thread.run_sync(read, abandon_on_cancel=True)
        certificate = x509.load_pem_x509_certificate(pem.encode())
        fingerprint = certificate.fingerprint(SHA256()).hex(":").upper()
        question = _question(certificate, fingerprint, command)
    except (OSError, ValueError, trio.TooSlowError) as error:
        reason = "the TLS handshake failed" if isinstance(error, ssl.SSLError) else getattr(error, "strerror", error)
        text = f"Can't get the certificate of {host[:80]}, port {port}: {str(reason or '') or 'no answer in time'}."
        raise Refused(f"{text} Check the address.", field=address_field) from None
    if visit.text("fingerprint", "") == fingerprint:
        return f"pin:{fingerprint}"
    return Done(f"Showed the certificate of {host}", show=question, data={"asks": True})


def _endpoint(address: str, field: str) -> tuple[str, int]:
    wrong = Refused("Enter an address such as https://HOST or https://HOST:PORT.", field=field)
    try:
        parts = urlsplit(address if "//" in address else f"https://{address}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise wrong from None
    if parts.scheme == "http":
        raise Refused("http:// sends the password unencrypted. Use https://, or choose “Don't check”.", field=field)
    if not host or not host.isprintable() or parts.scheme not in ("https", "redfish"):
        raise wrong
    return host, port or 443


def _question(certificate: x509.Certificate, fingerprint: str, command: str) -> list[Block]:
    self_signed = certificate.issuer == certificate.subject
    facts: dict[str, Cell] = {
        "Issued to": certificate.subject.rfc4514_string(),
        "Issued by": "itself" if self_signed else certificate.issuer.rfc4514_string(),
        "Expires": Time(certificate.not_valid_after_utc.timestamp()),
        "SHA-256": Code(fingerprint),
    }
    return [
        Facts("Certificate", facts),
        Custom("confirm_certificate.html", {"fingerprint": fingerprint, "command": command}),
    ]

"""A real SMTP server that receives alerts."""

import email
import email.policy
import queue
from contextlib import contextmanager

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from tests.support.cluster import free_port

USER, PASSWORD = "alerts@example.org", "open sesame"


class _Inbox:
    def __init__(self):
        self.port, self.mails = free_port(), queue.Queue()

    async def handle_RCPT(self, _server, _session, envelope, address, _options):  # noqa: N802 (aiosmtpd's name)
        if address.startswith("nobody@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
        self.mails.put(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


def _authenticate(_server, _session, _envelope, _mechanism, login):
    return AuthResult(success=login == (USER.encode(), PASSWORD.encode()), handled=False)


@contextmanager
def mail_server(*, starttls=None, tls=None):
    """Gives `port` and the `mails` that it accepted. With STARTTLS it demands that, and a login."""
    inbox, strict = _Inbox(), starttls is not None
    server = Controller(
        inbox,
        "127.0.0.1",
        inbox.port,
        ready_timeout=60,
        server_hostname="mail.test",
        ssl_context=tls,
        tls_context=starttls,
        require_starttls=strict,
        auth_required=strict,
        auth_require_tls=strict,
        authenticator=_authenticate,
    )
    server.start()
    try:
        yield inbox
    finally:
        server.stop()

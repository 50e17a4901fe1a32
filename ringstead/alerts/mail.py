"""Hands one mail to a mail server.

Problem: a server may think for minutes, and a client that gives up after the final dot sends the mail twice. But a port that
waits for a TLS handshake is just as silent as a slow server.

Idea: wait as long as RFC 5321, 4.5.3.2, asks. If the greeting is late, a second connection tries a handshake meanwhile.

Invariants:
- Mail goes over verified TLS unless the operator has said otherwise. There is no fallback to plain text.
- A cancelled delivery ends its connection, so that its thread does not send the mail later.
"""

from __future__ import annotations

import os
import smtplib
import socket
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from functools import partial
from typing import Any, Final
from urllib.parse import SplitResult, unquote, urlsplit

import trio

from proxy.reports.senders import TIMEOUT_S, Endpoint
from ringstead.alerts.connections import begins_with_tls, in_own_thread, met_plain_text
from ringstead.alerts.messages import Message
from ringstead.alerts.outcome import Outcome, quoted
from ringstead.alerts.settings import Destination

REPLY_S_MAX: Final = 300.0
"""For the greeting and each command."""
DATA_S_MAX: Final = 600.0
"""For the answer to the final dot."""
LATE_GREETING_S: Final = 10.0
_MUST_START_TLS: Final = 530


class _Session(smtplib.SMTP):
    """A session on a connection that is open already."""

    def __init__(self, host: str, connection: socket.socket) -> None:
        self._connection = connection
        self.refused_login: smtplib.SMTPAuthenticationError | None = None
        """The first refusal. smtplib tries further mechanisms, and a server may hang up on those."""
        super().__init__(host)

    def _get_socket(self, *_: object) -> socket.socket:
        return self._connection

    def auth(self, *arguments: Any, **options: Any) -> tuple[int, bytes]:
        try:
            return super().auth(*arguments, **options)
        except smtplib.SMTPAuthenticationError as error:
            self.refused_login = self.refused_login or error
            raise

    def data(self, msg: Any) -> tuple[int, bytes]:
        self.wait_at_most(DATA_S_MAX)
        return super().data(msg)

    def wait_at_most(self, timeout_s: float) -> None:
        if self.sock is not None:
            self.sock.settimeout(timeout_s)


async def send(endpoint: Endpoint, destination: Destination, message: Message) -> Outcome:
    """Send the message to the destination's recipient."""
    url = urlsplit(endpoint.url)
    host = str(url.hostname)
    port = url.port or _default_port(url)
    mail = _mail(destination, message)
    try:
        with trio.fail_after(TIMEOUT_S):
            stream = await trio.open_tcp_stream(host, port)
        async with stream:
            if url.scheme == "smtp" and await _waits_for_tls(stream, host, port):
                return Outcome(f"port {port} of the mail server begins with TLS: write smtps:// instead of smtp://")
            connection = socket.socket(fileno=os.dup(stream.socket.fileno()))
            try:
                return await in_own_thread(partial(_converse, connection, endpoint, destination, mail))
            finally:
                with suppress(OSError):
                    stream.socket.shutdown(socket.SHUT_RDWR)
    except trio.TooSlowError:
        return Outcome(f"the connection to the mail server failed: port {port} does not answer")
    except (OSError, ValueError) as error:
        return _failure(error, endpoint, destination)


def _default_port(url: SplitResult) -> int:
    """Return the usual port: that for implicit TLS, for submission with a login, or else for plain SMTP."""
    if url.scheme == "smtps":
        return 465
    return 587 if url.username else 25


def _mail(destination: Destination, message: Message) -> EmailMessage:
    """Return the message as a mail of plain text to the destination's recipient."""
    sender = destination.target.from_address
    mail = EmailMessage()
    mail["From"] = sender
    mail["To"] = destination.recipient
    mail["Subject"] = message.subject.replace("=?", "= ?")  # the library would decode an encoded word, newlines too
    mail["Date"] = formatdate()
    mail["Message-ID"] = make_msgid(domain=sender.rpartition("@")[2])
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(message.body, cte="quoted-printable")
    return mail


async def _waits_for_tls(stream: trio.SocketStream, host: str, port: int) -> bool:
    """Return whether the port expects a TLS handshake: it sends no greeting in time, and a second connection gets one."""
    with trio.move_on_after(LATE_GREETING_S), suppress(OSError):
        if await stream.socket.recv(1, socket.MSG_PEEK):
            return False
    return await begins_with_tls(host, port)


def _converse(connection: socket.socket, endpoint: Endpoint, destination: Destination, mail: EmailMessage) -> Outcome:
    """Run the SMTP session on an open connection: TLS, login and the mail. It blocks.

    Raises OSError, of which smtplib's errors are subclasses, and ValueError.
    """
    url, target = urlsplit(endpoint.url), destination.target
    host = str(url.hostname)
    connection.settimeout(REPLY_S_MAX)
    if url.scheme == "smtps":
        connection = endpoint.tls().wrap_socket(connection, server_hostname=host)
    with connection, closing(_Session(host, connection)) as session:
        if url.scheme == "smtp" and target.tls:
            session.ehlo_or_helo_if_needed()
            if not session.has_extn("starttls"):
                return Outcome("the mail server offers no STARTTLS (a relay without a login can use --no-tls)")
            session.starttls(context=endpoint.tls())
        if url.username:
            try:
                session.login(unquote(url.username), endpoint.secret)
            except OSError as error:
                raise session.refused_login or error from None
        session.send_message(mail, target.from_address, [destination.recipient])
        with suppress(OSError):  # the mail is accepted already
            session.wait_at_most(TIMEOUT_S)
            session.quit()
    return Outcome()


def _failure(error: Exception, endpoint: Endpoint, destination: Destination) -> Outcome:
    """Return the outcome for an error of the session, in words without secrets, and with advice for common mistakes."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        code, text = error.recipients[destination.recipient]
        error = smtplib.SMTPResponseException(code, text)
    if not isinstance(error, smtplib.SMTPResponseException):
        if met_plain_text(error) and endpoint.url.lower().startswith("smtps:"):
            return Outcome("the mail server's port does not begin with TLS: write smtp:// for STARTTLS, not smtps://")
        return Outcome(f"the connection to the mail server failed: {quoted(str(error.__cause__ or error), endpoint)}")
    words = error.smtp_error.decode(errors="replace") if isinstance(error.smtp_error, bytes) else error.smtp_error
    reply = f"{error.smtp_code} {quoted(words, endpoint)}"
    if isinstance(error, smtplib.SMTPAuthenticationError):
        return Outcome(f"the mail server refused the login: {reply}")
    if error.smtp_code == _MUST_START_TLS and not destination.target.tls:
        reply += " (leave out --no-tls)"
    is_about_content = isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= 500
    return Outcome(f"the mail server answered {reply}", blames_message=is_about_content)

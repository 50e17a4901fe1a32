"""Hands a message to a mail server or a webhook.

Invariants:
- Mail goes over verified TLS unless the operator has said otherwise. There is no fallback to plain text.
- No error message contains a URL's path, a token or a password.
"""

from __future__ import annotations

import json
from contextlib import closing, suppress
from typing import Final
from urllib.parse import unquote, urlsplit

import trio

from proxy.reports.senders import TIMEOUT_S, Endpoint, NotDelivered, sender_for
from proxy.store.encryption.sealing import SecretUnreadable
from ringstead.alerts.messages import Message, one_line
from ringstead.alerts.settings import Destination

DELIVERY_S_MAX: Final = 4 * TIMEOUT_S
"""The timeout for the whole exchange. A socket's timeout would not end an answer that trickles."""


async def deliver(destination: Destination, message: Message, cluster_key: bytes) -> str:
    """Returns why the receiver has not confirmed the message, or an empty string."""
    with trio.move_on_after(DELIVERY_S_MAX):
        try:
            endpoint = destination.target.endpoint(cluster_key)
            if destination.recipient:
                await trio.to_thread.run_sync(_mail, endpoint, destination, message, abandon_on_cancel=True)
            else:
                await trio.to_thread.run_sync(_post, endpoint, message, abandon_on_cancel=True)
        except (NotDelivered, SecretUnreadable) as error:
            return one_line(str(error))
        return ""
    return f"the receiver did not answer within {DELIVERY_S_MAX:.0f} seconds"


def _post(endpoint: Endpoint, message: Message) -> None:
    with closing(sender_for(endpoint)) as sender:
        sender.send(json.dumps(message.as_json()).encode())


def _mail(endpoint: Endpoint, destination: Destination, message: Message) -> None:
    import smtplib
    from email.message import EmailMessage
    from email.utils import formatdate, make_msgid

    target, url, mail = destination.target, urlsplit(endpoint.url), EmailMessage()
    mail["From"], mail["To"] = target.from_address, destination.recipient
    mail["Subject"] = message.subject.replace("=?", "= ?")  # the library would decode an encoded word, newlines too
    mail["Date"], mail["Message-ID"] = formatdate(), make_msgid(domain=target.from_address.rpartition("@")[2])
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(message.body, cte="quoted-printable")
    host = str(url.hostname)
    try:
        if url.scheme == "smtps":
            server: smtplib.SMTP = smtplib.SMTP_SSL(host, url.port or 465, timeout=TIMEOUT_S, context=endpoint.tls())
        else:
            server = smtplib.SMTP(host, url.port or (587 if url.username else 25), timeout=TIMEOUT_S)
        with closing(server):
            if url.scheme == "smtp" and target.tls:
                server.ehlo_or_helo_if_needed()
                if not server.has_extn("starttls"):
                    raise NotDelivered("the mail server offers no STARTTLS (a relay without a login can use --no-tls)")
                server.starttls(context=endpoint.tls())
            if url.username:
                server.login(unquote(url.username), endpoint.secret)
            server.send_message(mail, target.from_address, [destination.recipient])
            with suppress(OSError):  # the mail is accepted already
                server.quit()
    except smtplib.SMTPAuthenticationError as error:
        raise NotDelivered(f"the mail server refused the user or the password ({error.smtp_code})") from error
    except smtplib.SMTPRecipientsRefused as error:
        raise NotDelivered(_refusal(*error.recipients[destination.recipient])) from error
    except smtplib.SMTPResponseException as error:
        raise NotDelivered(_refusal(error.smtp_code, error.smtp_error)) from error
    except (OSError, ValueError) as error:
        raise NotDelivered(f"the connection to the mail server failed: {error}") from error


def _refusal(code: int, text: bytes | str) -> str:
    return f"the mail server answered {code} {text.decode(errors='replace') if isinstance(text, bytes) else text}"

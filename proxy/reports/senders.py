"""Sends a message to a webhook or an AMQP broker, and returns once the receiver has confirmed it.

The calls block, so they run in worker threads. urllib3 and pika are imported when they are first needed: most clusters have
no target.

Source: `confirm_delivery` and `basic_publish` in pika's BlockingChannel. With confirms, a mandatory message that no
queue takes raises UnroutableError, so it stays in our queue instead of being dropped by the broker.

Invariant: no error message contains a URL's path, a token or a password.
"""

from __future__ import annotations

import json
import logging
import re
import ssl
import time
from base64 import b64encode
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import unquote, urlsplit

from ringstead_common.tls import client_context

TIMEOUT_S: Final = 10.0
ANSWER_BYTES_MAX: Final = 64 * 1024
"""After a longer answer of a webhook the connection is closed instead of read to its end."""
URL_CHARS_MAX: Final = 2048
SCHEMES: Final = ("http", "https", "amqp", "amqps")
FORMS: Final = "https://HOST/PATH or amqps://USER@HOST/VHOST"


class NotDelivered(Exception):
    """The target's fault, or the network's. The message may have arrived all the same."""


class Endpoint(NamedTuple):
    """How to reach a target."""

    url: str
    secret: str = ""
    """The password of the URL's user. Without a user, a webhook's bearer token."""
    ca_pem: str = ""
    """Certificates to trust instead of the system's."""
    exchange: str = ""
    routing_key: str = ""

    @property
    def authorization(self) -> str:
        """The value of HTTP's header; empty without a login or a token."""
        if user := urlsplit(self.url).username:
            login = f"{unquote(user)}:{self.secret}".encode()
            return f"Basic {b64encode(login).decode()}"
        return f"Bearer {self.secret}" if self.secret else ""

    def tls(self) -> ssl.SSLContext:
        """Return a context that verifies the target's certificate."""
        return client_context(ca_pem=self.ca_pem)

    def problem(self, secret_input: str, ca_input: str, schemes: tuple[str, ...] = SCHEMES, forms: str = FORMS) -> str:
        """Why it can't be used; empty if it can. The inputs say where the user gave secret and certificates."""
        try:
            url = urlsplit(self.url)
            valid = url.scheme in schemes and (url.hostname or "").encode("idna") and url.port != 0
        except ValueError:
            valid = False
        if not valid or not re.fullmatch(f"[!-~]{{1,{URL_CHARS_MAX}}}", self.url):
            return f"the target's URL is invalid: write {forms}"
        if url.password is not None:
            return f"a URL is not kept secret: move the URL's password to {secret_input}"
        if not (self.secret.isprintable() and (url.username or self.secret.isascii())):
            return f"{secret_input} must hold one line, and a token ASCII characters only"
        if max(len(self.exchange.encode()), len(self.routing_key.encode())) > 255:
            return "an exchange or a routing key has 255 bytes at most"
        try:
            if self.ca_pem:
                self.tls()
        except (OSError, TypeError):
            return f"{ca_input} holds no certificate in PEM format"
        return ""


class Sender(Protocol):
    """A connection to one target, opened with the first message."""

    def send(self, message: bytes) -> None:
        """Raises NotDelivered."""

    def close(self) -> None:
        """Close the connection. Never raises."""


def sender_for(endpoint: Endpoint) -> Sender:
    return _Broker(endpoint) if urlsplit(endpoint.url).scheme.startswith("amqp") else _Webhook(endpoint)


def send_test_event(endpoint: Endpoint, now_s: float) -> None:
    """Send S3's test event to a target, on a connection of its own. Raises NotDelivered."""
    now = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(now_s))
    with closing(sender_for(endpoint)) as sender:
        sender.send(json.dumps({"Service": "Ringstead", "Event": "s3:TestEvent", "Time": now}).encode())


class _Webhook:
    """Posts each message as JSON. Only a status of success with a readable body confirms it."""

    def __init__(self, endpoint: Endpoint) -> None:
        from proxy.reports.webhooks import Webhook

        tls = endpoint.tls() if urlsplit(endpoint.url).scheme == "https" else None
        self._webhook = Webhook(endpoint.url, tls, TIMEOUT_S)
        self._authorization = endpoint.authorization

    def send(self, message: bytes) -> None:
        from proxy.reports.webhooks import FAILURES

        try:
            answer = self._webhook.send(message, authorization=self._authorization, answer_bytes_max=ANSWER_BYTES_MAX)
            if answer.body_error is not None:
                raise answer.body_error
        except FAILURES as error:
            raise NotDelivered(f"the webhook can't be reached: {error.__cause__ or error}") from error
        if not answer.is_success:
            raise NotDelivered(f"the webhook answered {answer.status}")

    def close(self) -> None:
        self._webhook.close()


class _Broker:
    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._connection: Any = None
        self._channel: Any = None

    def send(self, message: bytes) -> None:
        import pika
        from pika.adapters.utils.connection_workflow import AMQPConnectorException

        endpoint = self._endpoint
        properties = pika.BasicProperties(content_type="application/json", delivery_mode=pika.DeliveryMode.Persistent)
        try:
            if self._channel is None:
                self._connect()
            self._channel.basic_publish(endpoint.exchange, endpoint.routing_key, message, properties, mandatory=True)
        except pika.exceptions.UnroutableError as error:
            raise NotDelivered(f"the broker has no queue for the routing key {endpoint.routing_key!r}") from error
        except (pika.exceptions.AMQPError, AMQPConnectorException, OSError) as error:
            raise NotDelivered(f"the broker did not accept the message: {str(error) or 'no connection'}") from error

    def _connect(self) -> None:
        import pika

        logging.getLogger("pika").setLevel(logging.CRITICAL)  # it logs a traceback for each error that it raises
        url = urlsplit(self._endpoint.url)
        secure = url.scheme == "amqps"
        parameters = pika.ConnectionParameters(
            host=str(url.hostname),
            port=url.port or (5671 if secure else 5672),
            virtual_host=unquote(url.path[1:]) or "/",
            credentials=pika.PlainCredentials(unquote(url.username or "guest"), self._endpoint.secret or "guest"),
            ssl_options=pika.SSLOptions(self._endpoint.tls(), url.hostname) if secure else None,
            socket_timeout=TIMEOUT_S,
            blocked_connection_timeout=TIMEOUT_S,
            heartbeat=int(TIMEOUT_S),
        )
        self._connection = pika.BlockingConnection(parameters)
        self._channel = self._connection.channel()
        self._channel.confirm_delivery()

    def close(self) -> None:
        from pika.exceptions import AMQPError

        if self._connection is not None:
            with suppress(AMQPError, OSError):
                self._connection.close()

"""Makes the TLS contexts of all packages, so that one file shows who is trusted, and with which versions of TLS.

| the other end is | function | what is checked |
| --- | --- | --- |
| somebody else's server | `client_context`, `strict_client_context` | chain and name |
| a node of the cluster, either end | `mutual_context` | its certificate, but no name and no dates; TLS 1.3 |
| a node, before there is a list | `node_client_context` | chain, by the cluster's CA alone, and address; TLS 1.3 |
| a node, for the installer | `installer_context` | chain, by the cluster's CA alone, but no name and no dates |
| a server whose certificate is known | `pinned_context` | that certificate, but no name |
| a server that the caller checks itself | `unchecked_context` | nothing |
| a client | `server_context`, `node_server_context`, `https_server_context` | nothing: clients log in inside TLS |

Each call returns a new context. What a function does not mention, such as the ciphers, is Python's default.

Importing this file makes `TlsSocket` the socket of every context in the process, because libraries make contexts too.

The installer of physical machines has a copy of this file, so it may import only the standard library.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python does not name."""


class TlsSocket(ssl.SSLSocket):
    """A socket whose failure does not break the other TLS connections of its thread.

    OpenSSL keeps one queue of errors for each thread. From 3.4 on it puts a failed send there, such as EPIPE, and Python
    leaves that behind (CPython's issue 148594). Then each read that has to wait raises this error, on any connection.
    Python does empty the queue when it raises an `SSLError`. A read and a handshake can send too.
    """

    def read(self, len: int = 1024, buffer: Any = None) -> Any:  # noqa: A002 (the base class names it)
        try:
            return super().read(len, buffer)
        except OSError as error:
            _forget(error)
            raise

    def send(self, data: Any, flags: int = 0) -> int:
        try:
            return super().send(data, flags)
        except OSError as error:
            _forget(error)
            raise

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            _forget(error)
            raise

    def do_handshake(self, block: bool = False) -> None:
        try:
            super().do_handshake(block)
        except OSError as error:
            _forget(error)
            raise

    def unwrap(self) -> socket.socket:
        try:
            return super().unwrap()
        except OSError as error:
            _forget(error)
            raise


ssl.SSLContext.sslsocket_class = TlsSocket


def _forget(error: OSError) -> None:
    """Remove an error of the system from this thread's queue in OpenSSL."""
    if not isinstance(error, ssl.SSLError):
        # Python has no call for that, but it empties the queue for each new connection.
        unchecked_context().wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO())


class ChangingContext(ssl.SSLContext):
    """Hands each new connection to the context that `present` returns at that moment. Its own settings have no effect."""

    present: Callable[[], ssl.SSLContext]

    @classmethod
    def of(cls, present: Callable[[], ssl.SSLContext]) -> ChangingContext:
        """Return a context that follows `present`."""
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context.present = present
        return context

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.present().wrap_bio(*arguments, **options)

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.present().wrap_socket(*arguments, **options)


def client_context(*, ca_file: str | Path | None = None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a context that checks chain and name, by these authorities or else the system's. Raises OSError, ValueError.

    Python 3.13 and later would also demand extensions that a CA from a plain `openssl req -x509` lacks.
    """
    context = ssl.create_default_context(cafile=ca_file or None, cadata=ca_pem or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def strict_client_context() -> ssl.SSLContext:
    """Return a context that checks chain and name by the system's authorities, as strictly as this Python does."""
    return ssl.create_default_context()


def node_client_context(ca_file: Path) -> ssl.SSLContext:
    """Return a context for connections to other nodes: TLS 1.3, trusting only the cluster's CA. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(ca_file)
    return context


def mutual_context(
    own_file: Path, trusted_pem: str, *, is_server: bool, takes_strangers: bool = False
) -> ssl.SSLContext:
    """Return a context that shows the certificate in `own_file`, and trusts these and what they sign. Raises OSError.

    A server that `takes_strangers` also admits clients without any certificate.
    """
    if is_server:
        context = node_server_context(own_file)
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.load_cert_chain(own_file)
    context.verify_mode = ssl.CERT_OPTIONAL if is_server and takes_strangers else ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    context.load_verify_locations(cadata=trusted_pem)
    return context


def installer_context(ca_der: bytes) -> ssl.SSLContext:
    """Return a context that trusts whatever the cluster's CA has signed. Raises ssl.SSLError if that is no certificate.

    Names are not checked, because all nodes are equal. Dates are not, because a new machine's clock may be wrong by years.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= _NO_CHECK_TIME
    context.load_verify_locations(cadata=ca_der)
    return context


def pinned_context(certificate_pem: str) -> ssl.SSLContext:
    """Return a context that trusts this certificate, whoever issued it and whatever names it has.

    Raises OSError or ValueError if the text has no certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=certificate_pem)
    return context


def unchecked_context(*, minimum_version: ssl.TLSVersion | None = None) -> ssl.SSLContext:
    """Return a context that accepts any certificate.

    It is for callers that compare the certificate after the handshake, and for operators who turned checks off.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if minimum_version is not None:
        context.minimum_version = minimum_version
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def server_context(chain_file: str | Path, key_file: str | Path | None = None) -> ssl.SSLContext:
    """Return a context that serves this certificate. Without `key_file`, the key is in `chain_file`. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain_file, key_file)
    return context


def node_server_context(
    chain_and_key_file: Path, *, minimum_version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> ssl.SSLContext:
    """Return a context that serves a node's own certificate, and issues no session tickets. Raises OSError."""
    context = server_context(chain_and_key_file)
    context.minimum_version = minimum_version
    context.num_tickets = 0  # no client resumes sessions
    return context


def https_server_context(chain_and_key_file: str | Path) -> ssl.SSLContext:
    """Return a context for the public endpoints: HTTP/1.1 over TLS 1.2 or later, without renegotiation. Raises OSError."""
    context = server_context(chain_and_key_file)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(["http/1.1"])
    return context


def has_certificate(pem: str) -> bool:
    """Return whether OpenSSL can load this text as one or more trusted certificates."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except (ssl.SSLError, ValueError):
        return False
    return True

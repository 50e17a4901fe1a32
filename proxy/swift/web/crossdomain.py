"""/crossdomain.xml: which other sites' plug-ins may read from this host, as Swift's middleware crossdomain tells it.

Problem: the path is also a bucket's name, or an object's at a bucket's own host.

Idea: S3 is asked first, and the policy stands only in place of its refusal.
"""

from __future__ import annotations

from typing import Final

from proxy.http.message import Request, Response

PATH: Final = b"/crossdomain.xml"
_DOCTYPE: Final = '<!DOCTYPE cross-domain-policy SYSTEM "http://www.adobe.com/xml/dtds/cross-domain-policy.dtd" >'


def policy_page(request: Request, policy: str) -> Response:
    """The document around the operator's elements."""
    lines = ('<?xml version="1.0"?>', _DOCTYPE, "<cross-domain-policy>", policy, "</cross-domain-policy>")
    headers = [(b"Content-Type", b"application/xml"), (b"X-Openstack-Request-Id", request.transaction_id.encode())]
    return Response(200, headers, "\n".join(lines).encode())

"""CORS for the web console, which uploads from the browser to any bucket.

Problem: buckets' CORS rules belong to their owners, and the console has as many origins as its machines have names.

Idea: the console signs each URL with a session that names the page's origin. The session's token is in the URL, so the
preflight has it too. That origin may send that URL, whatever the bucket's rules are. The signature is checked as always.

Rejected: a setting that lists the console's origins. Every proxy would need every name.

Invariant: only the cluster can name an origin (STS does not), and requests without `Origin` never come here.
"""

from __future__ import annotations

from proxy.http.message import Request, parse_query
from proxy.identity.sessions import SessionTokens
from proxy.store.bucket_settings.cors import Rule, Rules


def console_rules(tokens: SessionTokens, request: Request) -> Rules:
    """The rule for a URL that the console signed for a page; none for any other request."""
    if b"X-Amz-Security-Token=" not in request.query:
        return ()
    query = parse_query(request.query)
    access_key = query.get("X-Amz-Credential", "").partition("/")[0]
    opened = tokens.open(access_key, query.get("X-Amz-Security-Token", "").encode(errors="replace"))
    if opened is None or not opened[0].page_origin:
        return ()
    return (Rule((opened[0].page_origin,), ("PUT",), ("content-type",), ("ETag",)),)

"""Anonymous requests can't flood the audit log."""

from __future__ import annotations

from proxy.audit.requests import ANONYMOUS_AT_ONCE, RequestAudit
from proxy.http.message import Request
from proxy.identity.users import User
from proxy.store.streams import EMPTY_BODY


def test_anonymous_changes_are_rate_limited():
    """Their failures are left out, users are not held back, and the next entry counts what is missing."""
    entries, now_s = [], 0
    audit = RequestAudit(entries.append, lambda: now_s)

    def record(user, status):
        request = Request("PUT", b"/b?acl", {}, EMPTY_BODY, "127.0.0.1:1", "tx1")
        audit.record(request, user, project="p", action="S3 PutBucketAcl", target="b", status=status)

    for status in (403, 200) * (ANONYMOUS_AT_ONCE + 7):
        record(None, status)
    record(User("p", "ann"), 403)
    assert [(one.user, one.status) for one in entries] == [("anonymous", 200)] * ANONYMOUS_AT_ONCE + [("p:ann", 403)]
    now_s = 601
    record(None, 200)
    assert entries[-1].message == "tx1; earlier anonymous changes not recorded: 7"

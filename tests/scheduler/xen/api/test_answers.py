"""The quick reader of answers agrees with the standard one, or leaves the answer to it."""

from __future__ import annotations

import xmlrpc.client

from scheduler.xen.api.answers import usual_answer


def test_usual_answers_are_read_alike() -> None:
    """With and without the tag around strings, which xapi leaves out."""
    value = {"": [], "a<b": ["", " é & ", True, 1.5, 7, {}], "at": xmlrpc.client.DateTime("20261217T08:00:00Z")}
    body = xmlrpc.client.dumps((value,), methodresponse=True).encode()
    for each in (body, body.replace(b"<string>", b"").replace(b"</string>", b"")):
        assert usual_answer(each) == xmlrpc.client.loads(each)[0] == (value,)


def test_other_answers_are_left() -> None:
    """Entities in any encoding, faults, and what is cut off."""
    entity = '<!DOCTYPE r [<!ENTITY e "x">]><r><params><param><value>&e;</value></param></params></r>'
    fault = xmlrpc.client.dumps(xmlrpc.client.Fault(1, "no")).encode()
    for body in (entity.encode(), entity.encode("utf-16-le"), fault, b"<methodResponse><par"):
        assert usual_answer(body) is None

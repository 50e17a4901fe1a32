"""The quick reader of answers agrees with the standard one, or leaves the answer to it."""

from __future__ import annotations

import re
import xmlrpc.client
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.xen.api import answers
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


TEXTS = st.text("ab1 \n\t\\\"'<>&;,:{}[]é")
VALUES = st.recursive(
    TEXTS
    | st.booleans()
    | st.integers(-9, 9)
    | st.floats(allow_nan=False)
    | st.just(xmlrpc.client.DateTime("20261217T08:00:00Z")),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.medium
@given(VALUES)
def test_answers_in_xapis_form_need_no_tree(value: object) -> None:
    """Whatever their text holds, they are read as the standard reader does."""
    text = xmlrpc.client.dumps((value,), methodresponse=True)
    text = re.sub(r"(?<!<string)(?<!<name)>\n", ">", text).replace("<string>", "").replace("</string>", "")
    for body in (text, text.replace('"', "&quot;")):
        with mock.patch.object(answers, "fromstring", side_effect=AssertionError):
            assert typed(usual_answer(body.encode())) == typed((value,))


def typed(value: object) -> str:
    """As XML-RPC writes it, where True, 1 and 1.0 differ."""
    return xmlrpc.client.dumps((value,))

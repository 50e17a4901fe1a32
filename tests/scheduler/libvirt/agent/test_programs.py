"""Answers of a guest agent that are not what QEMU's would give."""

import pytest

pytest.importorskip("libvirt")

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.servers.programs import output_of, parse_reply

STATUSES = (
    "",
    '"exitcode": "secret"',
    '"exitcode": -1',
    '"signal": "secret"',
    '"exitcode": 0, "out-data": 5',
    '"exitcode": 0, "out-data": null',
    '"exitcode": 0, "out-data": "secret!"',
    '"exitcode": 0, "out-data": "secret\\u00e9"',
    '"exitcode": 0, "out-data": "", "out-truncated": true',
    f'"exitcode": {"9" * 5000}',
)
REPLIES = ("secret", "[]", '{"return": "secret"}', "[" * 100_000, *(f'{{"return": {{{each}}}}}' for each in STATUSES))


@pytest.mark.parametrize("reply", REPLIES, ids=range(len(REPLIES)))
def test_a_malformed_answer_is_refused(reply):
    """The error does not quote it."""
    with pytest.raises(Refused) as caught:
        output_of(parse_reply(reply))
    assert "secret" not in str(caught.value)

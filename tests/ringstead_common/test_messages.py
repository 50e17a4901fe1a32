"""Long values in error messages."""

from __future__ import annotations

import pytest

from ringstead_common.messages import MESSAGE_CHARS_MAX, short, short_message


@pytest.mark.parametrize(
    "value", ["x" * 100_000, repr("two words\n" * 500), repr("it's " * 500), repr("'\" " * 500)], ids=len
)
def test_long_values_shrink_and_the_advice_stays(value: str):
    """Each value keeps its start and its end."""
    template = "the user's name {0} can't be {0} here; choose another"
    assert short_message(template.format(value)) == template.format(short(value))


def test_paths_and_prose_stay_whole():
    """An apostrophe or a closing quote opens no value."""
    message = f"'a.' can't read {'/folder' * 30}: {'the host is down, ' * 20}and the hosts' disks aren't 'b'"
    assert short_message(message) == message


def test_every_message_has_a_limit():
    """A value with spaces and without quotes can't be found, so the middle of the message goes."""
    message = short_message(f"there is no {'a b ' * 100_000}; create it")
    assert len(message) == MESSAGE_CHARS_MAX
    assert message.endswith("; create it")

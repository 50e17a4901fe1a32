"""Control characters and unprintable ones."""

import unicodedata

import pytest

from ringstead_common.control_characters import (
    ASCII_CONTROLS,
    C0,
    NOT_IN_HEADER,
    NOT_IN_XML,
    UNICODE_CONTROLS,
    CharacterSet,
    escape_unprintable,
    has_control,
    remove_unprintable,
    replace_control,
    replace_unprintable,
)

TEXT = "é\\ \n\x1b\u202e\ud800."


@pytest.mark.parametrize(
    ("controls", "codes"),
    [
        (C0, {*range(32)}),
        (ASCII_CONTROLS, {*range(32), 127}),
        (UNICODE_CONTROLS, {code for code in range(256) if unicodedata.category(chr(code)) == "Cc"}),
        (NOT_IN_HEADER, {*range(32), 127} - {9}),
        (NOT_IN_XML, {*range(32), *range(0xD800, 0xE000), 0xFFFE, 0xFFFF} - {9, 10, 13}),
    ],
)
def test_each_set_has_its_characters(controls: CharacterSet, codes: set[int]) -> None:
    assert {code for code in range(0x10001) if has_control(chr(code), controls)} == codes


def test_some_controls_can_be_allowed() -> None:
    assert not has_control("a\tb\n", C0, allowed="\t\n")
    assert has_control("a\tb\r", C0, allowed="\t\n")


def test_controls_are_replaced_literally_or_by_a_function() -> None:
    assert replace_control("a\n\u202e", C0, r"\1") == "a\\1\u202e"
    assert replace_control("a\n", C0, lambda character: f"<{ord(character)}>") == "a<10>"


def test_unprintable_characters_are_replaced_removed_or_escaped() -> None:
    assert replace_unprintable(TEXT, "?") == "é\\ ????."
    assert remove_unprintable(TEXT) == "é\\ ."
    assert remove_unprintable(TEXT, keep="\n") == "é\\ \n."
    assert escape_unprintable(TEXT) == r"é\ \n\x1b\u202e\ud800."

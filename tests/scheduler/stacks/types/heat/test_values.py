"""Values, random strings and configs."""

import email

import pytest

from scheduler.errors import ServiceError
from tests.scheduler.stacks.types.heat.conftest import heat, template

pytestmark = pytest.mark.slow


async def test_values_are_converted_and_random_strings_stay(stacks, autojump_clock):
    """A string has its minimum of each set of characters."""
    sets = {"character_classes": [{"class": "digits", "min": 5}], "character_sequences": [{"sequence": "!", "min": 3}]}
    wanted = template(
        {"number": ["v", "value"], "secret": ["r", "value"], "nothing": ["n", "any"]},
        v=heat("Value", type="number", value="7"),
        r=heat("RandomString", length=8, **sets),
        n=heat("None", any=1),
    )
    await stacks.create("s", wanted)
    first = await stacks.outputs("s")
    assert (first["number"], first["nothing"]) == (7, None)
    assert (first["secret"].count("!"), sum(map(str.isdigit, first["secret"]))) == (3, 5)
    await stacks.update("s", wanted)
    assert await stacks.outputs("s") == first
    for bad, message in (
        (heat("RandomString", length=7, **sets), "add up to 8"),
        (heat("Value", type="number", value="many"), "expected a number"),
        (heat("MultipartMime", parts=[{"config": "a", "filename": "a\nb: c"}]), "one line"),
    ):
        with pytest.raises(ServiceError, match=message):
            await stacks.create("bad", template(r=bad))


async def test_a_mime_message_joins_configs_and_other_messages(stacks, autojump_clock):
    """Text beyond ASCII survives."""
    wanted = template(
        {"text": ["outer", "config"]},
        script=heat("SoftwareConfig", config="#!/bin/sh\necho grüß\n"),
        settings=heat("CloudConfig", cloud_config={"packages": ["vim"]}),
        inner=heat("MultipartMime", parts=[{"config": {"get_resource": each}} for each in ("script", "settings")]),
        outer=heat(
            "MultipartMime", parts=[{"config": {"get_resource": "inner"}, "type": "multipart"}, {"config": "x"}]
        ),
    )
    await stacks.create("s", wanted)
    parts = email.message_from_string((await stacks.outputs("s"))["text"]).get_payload()
    texts = [each.get_payload(decode=True).decode() for each in parts]
    assert texts == ["#!/bin/sh\necho grüß\n", "#cloud-config\npackages:\n- vim\n", "x"]

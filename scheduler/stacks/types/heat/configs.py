"""Texts for a server's user data: scripts, cloud-config, and MIME messages that join several of them.

Problem: a server or a message gets only a config's reference, but needs its text, and must notice when that changes.

Idea: a config's reference is its id. It saves its text as the data key `config`, where servers and other configs read it.

Invariants:
- Every change replaces a config, so whatever refers to it sees a change too.
- The parts of a message have at most `MESSAGE_BYTES_MAX` together, however messages include each other.
"""

from __future__ import annotations

import email
from collections.abc import Mapping, Sequence
from email.message import Message
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from typing import Final

import yaml

from scheduler.stacks.hot.limits import MIB, NODE_BYTES, VALUE_BYTES_MAX
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.hot.sizes import size_of
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import UUID

MESSAGE_BYTES_MAX: Final = 1 << 20
"""Far more than a server takes. Without a limit, messages that include each other twice would double at each level."""

PART_COUNT_MAX: Final = 1000
_WRITER_SLOWNESS: Final = 64
_PARSER_SLOWNESS: Final = 1024
"""PyYAML and `email` can't be interrupted. At worst they take this much longer for a character than the meter assumes."""
_PART_CHARS: Final = 256
"""A part takes as long as this much text."""
_GROUP: Final = Property("string", "A label. It does not change the text.", default="Heat::Ungrouped")


class _Config(ResourceType):
    """A resource that only holds a text. A subclass says how its properties give that text."""

    attributes: Mapping[str, str] = {"config": "The text."}
    reveals_properties = True
    takes_large_values = True

    async def text(self, step: Step) -> str:
        """Return the config's text. By default it is the property `config`."""
        return step.properties["config"] or ""

    async def create(self, step: Step) -> Outcome:
        """Make the text, and save it where servers and other configs read it."""
        text = await self.text(step)
        await step.save(config=text)
        return Outcome({"config": text})


class SoftwareConfig(_Config):
    """A script or another text, for a server's `user_data` or a part of a MIME message."""

    name = "OS::Heat::SoftwareConfig"
    properties = {
        "config": Property("string", "The text."),
        "group": _GROUP,
        "inputs": Property("list", "Describes the script's inputs. It does not change the text."),
        "outputs": Property("list", "Describes the script's outputs. It does not change the text."),
        "options": Property("map", "Describes the script's options. It does not change the text."),
    }


class CloudConfig(_Config):
    """Settings for cloud-init, for a server's `user_data` or a part of a MIME message."""

    name = "OS::Heat::CloudConfig"
    properties = {"cloud_config": Property("map", "The settings.")}

    async def text(self, step: Step) -> str:
        """Return the property `cloud_config` as a cloud-config document."""
        return await step.parse(_cloud_config, step.properties["cloud_config"] or {}, what="the cloud-config")


class MultipartMime(_Config):
    """Joins scripts and settings into one MIME message, which cloud-init takes as user data."""

    name = "OS::Heat::MultipartMime"
    properties = {
        "parts": Property(
            "list",
            "The parts, in order.",
            maximum=PART_COUNT_MAX,
            items=Property(
                "map",
                fields={
                    "config": Property("string", "A text, or the reference of a config.", required=True),
                    "filename": Property("string", "The part's file name."),
                    "type": Property(
                        "string", "`multipart` adds a message's parts.", default="text", allowed=("text", "multipart")
                    ),
                    "subtype": Property("string", "Such as `x-shellscript`. By default the first line decides."),
                },
            ),
        ),
        "group": _GROUP,
    }

    def validate(self, properties: Values) -> None:
        """Check that each part's file name and subtype are one line, because they become headers. Raises BadProperty."""
        parts = properties["parts"] if isinstance(properties["parts"], list) else []
        for index, part in enumerate(parts):
            if not isinstance(part, dict):
                continue
            for key in ("filename", "subtype"):
                if isinstance(part[key], str) and not part[key].isprintable():
                    raise BadProperty(f"the {key} must be one line of text", "parts", index, key)

    async def text(self, step: Step) -> str:
        """Return the MIME message of the parts, with the texts of the configs that they refer to. Raises ResourceFailed."""
        parts = []
        size_bytes = 0
        for part in step.properties["parts"] or ():
            text = part["config"]
            if UUID.fullmatch(text):
                data = await step.data_of(text)
                text = data.get("config")
                if text is None:
                    raise ResourceFailed(f"{part['config']} is not a config: refer to a SoftwareConfig or CloudConfig")
            size_bytes += len(text.encode())
            if size_bytes > MESSAGE_BYTES_MAX:
                raise ResourceFailed("the parts have more than 1 MiB: let the server download large files")
            parts.append({**part, "config": text})
        boundary = f"=={step.part_id('boundary')}=="
        return await step.parse(_message, parts, boundary, what="the MIME message")


def _cloud_config(settings: Values) -> str:
    """Write settings as YAML under the line `#cloud-config`. Raises ResourceFailed if the text is too large."""
    size = size_of(settings)
    pace((size.chars + size.items * NODE_BYTES) * _WRITER_SLOWNESS)
    return _checked("#cloud-config\n" + yaml.safe_dump(settings))


def _message(parts: Sequence[Values], boundary: str) -> str:
    """Join parts into the text of one multipart MIME message. Raises ResourceFailed."""
    for part in parts:
        parsed_chars = len(part["filename"] or "") + len(part["subtype"] or "")
        if part["type"] == "multipart":
            parsed_chars += len(part["config"])
        written_chars = len(part["config"]) + _PART_CHARS
        pace(written_chars * _WRITER_SLOWNESS + parsed_chars * _PARSER_SLOWNESS)
    message = MIMEMultipart(boundary=boundary)
    try:
        for part in parts:
            text = part["config"]
            inner = _parts_of(text) if part["type"] == "multipart" else [_text_part(text, part)]
            for each in inner:
                message.attach(each)
        return _checked(message.as_string())
    except RecursionError:
        raise ResourceFailed("a part of type multipart is nested too deeply: flatten it") from None


def _checked(text: str) -> str:
    """Return the text. Raises ResourceFailed if it is larger than a value may be."""
    if len(text) > VALUE_BYTES_MAX:
        raise ResourceFailed(
            f"the text has more than {VALUE_BYTES_MAX // MIB} MiB: let the server download large files"
        )
    return text


def _parts_of(text: str) -> list[Message]:
    """Parse a multipart MIME message, and return its innermost parts. Raises ResourceFailed for any other text."""
    message = email.message_from_string(text)
    if not message.is_multipart():
        raise ResourceFailed("a part of type multipart is not a MIME message: give it the type text")
    return [each for each in message.walk() if not each.is_multipart()]


def _text_part(text: str, part: Values) -> Message:
    """Make a MIME part of a text, with the subtype and the file name of the template's `part`."""
    message = MIMEText(text, part["subtype"] or "plain")
    if part["filename"]:
        message.add_header("Content-Disposition", "attachment", filename=part["filename"])
    return message


TYPES: Final = (SoftwareConfig(), CloudConfig(), MultipartMime())

"""Texts for a server's user data: scripts, cloud-config, and MIME messages that join several of them.

A config's reference is its id. It saves its text as the data key `config`, where servers and other configs read it.
Every change replaces a config, so whatever refers to it sees a change too.
"""

from __future__ import annotations

import email
from collections.abc import Mapping
from email.message import Message
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from typing import Final

import yaml

from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import UUID

MESSAGE_BYTES_MAX: Final = 1 << 20
"""Far more than a server takes. Without a limit, messages that include each other twice would double at each level."""

_GROUP: Final = Property("string", "A label. It does not change the text.", default="Heat::Ungrouped")


class _Config(ResourceType):
    attributes: Mapping[str, str] = {"config": "The text."}
    reveals_properties = True

    async def text(self, step: Step) -> str:
        return step.properties["config"] or ""

    async def create(self, step: Step) -> Outcome:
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
        return "#cloud-config\n" + yaml.safe_dump(step.properties["cloud_config"] or {})


class MultipartMime(_Config):
    """Joins scripts and settings into one MIME message, which cloud-init takes as user data."""

    name = "OS::Heat::MultipartMime"
    properties = {
        "parts": Property(
            "list",
            "The parts, in order.",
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
        for index, part in enumerate(properties["parts"] if isinstance(properties["parts"], list) else ()):
            for key in ("filename", "subtype") if isinstance(part, dict) else ():
                if isinstance(part[key], str) and not part[key].isprintable():
                    raise BadProperty(f"the {key} must be one line of text", "parts", index, key)

    async def text(self, step: Step) -> str:
        message, size_bytes = MIMEMultipart(boundary=f"=={step.part_id('boundary')}=="), 0
        for part in step.properties["parts"] or ():
            text = part["config"]
            if UUID.fullmatch(text) and (text := (await step.data_of(text)).get("config")) is None:
                raise ResourceFailed(f"{part['config']} is not a config: refer to a SoftwareConfig or CloudConfig")
            if (size_bytes := size_bytes + len(text.encode())) > MESSAGE_BYTES_MAX:
                raise ResourceFailed("the parts have more than 1 MiB: let the server download large files")
            for each in _parts_of(text) if part["type"] == "multipart" else [_text_part(text, part)]:
                message.attach(each)
        return message.as_string()


def _parts_of(text: str) -> list[Message]:
    message = email.message_from_string(text)
    if not message.is_multipart():
        raise ResourceFailed("a part of type multipart is not a MIME message: give it the type text")
    return [each for each in message.walk() if not each.is_multipart()]


def _text_part(text: str, part: Values) -> Message:
    message = MIMEText(text, part["subtype"] or "plain")
    if part["filename"]:
        message.add_header("Content-Disposition", "attachment", filename=part["filename"])
    return message


TYPES: Final = (SoftwareConfig(), CloudConfig(), MultipartMime())

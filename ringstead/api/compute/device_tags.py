"""The field `tag` of a NIC or disk, at the microversions that have it."""

from __future__ import annotations

from ringstead.api.compute.versions import at_least, offered
from ringstead.api.core.call import Call
from ringstead.api.core.fields import Fields


def nic_tag(call: Call, entry: Fields) -> str:
    """Read the tag in `networks` of a new server. Nova lost it by mistake at 2.37, and brought it back at 2.42."""
    return _tag(call, entry, 42 if at_least(call, 37) else 32)


def disk_tag(call: Call, entry: Fields) -> str:
    """Read the tag in `block_device_mapping_v2`, where Nova lost it at 2.33 already."""
    return _tag(call, entry, 42 if at_least(call, 33) else 32)


def attachment_tag(call: Call, body: Fields) -> str:
    """The tag of a volume or NIC that is attached later."""
    return _tag(call, body, 49)


def _tag(call: Call, fields: Fields, minor: int) -> str:
    offered(call, fields, tag=minor)
    if fields.values.get("tag") == "":
        raise fields.wrong("tag", "must not be empty")
    return fields.text("tag", "")

"""Lists OS::Heat::Stack among the types. Binding makes a nested template of it (`hot/inline.py`), so it has no steps."""

from __future__ import annotations

from typing import Final

from scheduler.stacks.hot.inline import INLINE_ATTRIBUTES, INLINE_PROPERTIES, INLINE_TYPE
from scheduler.stacks.resource_type import ResourceType


class InlineStack(ResourceType):
    """A nested stack whose template is a property. The template can't come from a resource or a hidden parameter."""

    name = INLINE_TYPE
    properties = INLINE_PROPERTIES
    attributes = INLINE_ATTRIBUTES


TYPES: Final = (InlineStack(),)

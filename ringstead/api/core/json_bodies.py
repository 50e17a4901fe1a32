"""The limit on the values of a JSON body, checked before it is parsed.

Problem: a limit on bytes does not bound the work. Three bytes make an object, and a handler spends some microseconds on
each.

Idea: each value but the first follows a comma or a bracket. Counting those characters proves that nearly every body is
within the limit. For the others, a worker process leaves out those in texts.

Rejected: parsing in the worker. Unpickling the result would cost the controller as much as parsing.
"""

from __future__ import annotations

import re
from typing import Final

from ringstead.api.core.errors import ApiError
from ringstead_common.text import plain_utf8
from scheduler.parsing.parser_pool import run_linear_parser

VALUES_MAX: Final = 30_000
"""The items of all lists and objects in a body. A load balancer with 5,000 members has 15,000 or more."""
_TEXT: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_EMPTY: Final = re.compile(rb"\[\s*+\]|\{\s*+\}")


async def check_value_count(body: bytes, project: str) -> None:
    """Raise ApiError if a body has too many values."""
    if _separator_count(body) <= VALUES_MAX:
        return
    count = await run_linear_parser(_value_count, body, size_bytes=len(body), project=project, what="the body")
    if count > VALUES_MAX:
        raise ApiError(413, f"the body's lists and objects can have at most {VALUES_MAX:,} items together")


def _value_count(body: bytes) -> int:
    """Count the values as they are written, because the parser also builds one whose key is repeated."""
    outside_texts = _TEXT.sub(b"0", plain_utf8(body))
    return _separator_count(outside_texts) - len(_EMPTY.findall(outside_texts))


def _separator_count(body: bytes) -> int:
    return sum(map(body.count, b",[{"))

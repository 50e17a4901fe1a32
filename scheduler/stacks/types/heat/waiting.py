"""Wait conditions: a stack waits until its guests report that they are ready.

A handle keeps its signals in its data, where the condition polls for them. So a signal may come before the condition
exists, and a restart loses none.

Invariants: a signal that is delivered twice counts once. A handle's signals are bounded in number and size.
"""

from __future__ import annotations

import json
import shlex
from typing import Final

import trio

from ringstead_common.control_characters import replace_unprintable
from scheduler.errors import RequestError
from scheduler.stacks.hot.schema import Property, Values
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType, Signalled, Step

SIGNAL_COUNT_MAX: Final = 1000
SIGNALS_BYTES_MAX: Final = 1 << 20
DEPTH_MAX: Final = 32
REASON_CHARS_MAX: Final = 255
DELIVERY: Final = "delivery"
"""The key in a guest's signal by which a second delivery is recognized."""
_KEYS: Final = ("status", "reason", "data", "id")


class WaitConditionHandle(ResourceType):
    """A URL at which servers report to a wait condition. Put `curl_cli` or `endpoint` into their user data."""

    name = "OS::Heat::WaitConditionHandle"
    properties = {
        "signal_transport": Property(
            "string",
            "`METADATA_SIGNAL` goes through the metadata service and needs no router. `HEAT_SIGNAL` and `CFN_SIGNAL` go "
            "to the API. `TOKEN_SIGNAL` is the first if the cloud has only libvirt hosts. `NO_SIGNAL` gives no URL.",
            default="TOKEN_SIGNAL",
            allowed=("TOKEN_SIGNAL", "METADATA_SIGNAL", "HEAT_SIGNAL", "CFN_SIGNAL", "NO_SIGNAL"),
        )
    }
    attributes = {
        "curl_cli": "A command that signals success. Append `--data-binary JSON` to say more.",
        "endpoint": "The URL to post to. It includes the secret.",
        "token": "The secret. It works for this handle alone, and need not be sent as a header.",
        "signal": "JSON with the URL as `alarm_url`.",
    }
    secret_attributes = tuple(attributes)
    signal_url_attribute = "endpoint"
    has_large_data = True

    async def create(self, step: Step) -> Outcome:
        """Mark the resource as a handle, and return its URL, token and curl command as attributes."""
        await step.save(is_handle=True)
        if step.properties["signal_transport"] == "NO_SIGNAL":
            return Outcome({"signal": "{}"})
        url = await _url(step)
        return Outcome(
            {
                "curl_cli": f"curl -i -X POST --retry 10 -H 'Content-Type: application/json' {shlex.quote(url)}",
                "endpoint": url,
                "token": url.rpartition("/")[2],
                "signal": json.dumps({"alarm_url": url}),
            }
        )

    def signal(self, resource: Signalled, body: Values) -> str:
        """Save a guest's signal under its id, unless it has arrived before, and return the event's text.

        Raises RequestError for a wrong signal, and beyond the limits.
        """
        signals = dict(resource.data.get("signals", {}))
        if DELIVERY in body and any(each.get(DELIVERY) == body[DELIVERY] for each in signals.values()):
            return "The signal has arrived before"
        number = len(signals) + 1
        while str(number) in signals:
            number += 1
        signal = _checked(body, number)
        signals[str(body.get("id", number))] = signal
        if len(signals) > SIGNAL_COUNT_MAX or len(json.dumps(signals)) > SIGNALS_BYTES_MAX:
            raise RequestError(
                f"a handle keeps at most {SIGNAL_COUNT_MAX} signals and 1 MiB; send fewer or smaller ones"
            )
        resource.save(signals=signals)
        return f"status:{signal['status']} reason:{signal['reason']}"


async def _url(step: Step) -> str:
    """Return the URL at which guests signal a handle: at the metadata service or at the API, by `signal_transport`."""
    transport = step.properties["signal_transport"]
    url = step.signal_url()
    address = await step.metadata_address(of_all_guests=transport != "METADATA_SIGNAL")
    if transport == "METADATA_SIGNAL" and not address:
        raise ResourceFailed("this cloud has no metadata service; set signal_transport to HEAT_SIGNAL")
    is_local = address and transport in ("METADATA_SIGNAL", "TOKEN_SIGNAL")
    if not is_local:
        return url
    path = url[url.rindex("/signal/") :]
    return f"http://{address}{path}"


def _is_too_deep(body: Values) -> bool:
    """Whether a signal has values more than `DEPTH_MAX` levels down."""
    level = list(body.values())
    for _ in range(DEPTH_MAX):
        inner: list[object] = []
        for each in level:
            if isinstance(each, dict):
                inner += each.values()
            elif isinstance(each, list):
                inner += each
        level = inner
    return bool(level)


def _checked(body: Values, number: int) -> Values:
    """Return a guest's signal with its defaults and a printable reason. Raises RequestError if it is malformed.

    `number` appears in the default reason.
    """
    if unknown := body.keys() - {*_KEYS, DELIVERY}:
        raise RequestError(f"a signal has no key {min(unknown)[:40]!r}; use {', '.join(_KEYS)}")
    if _is_too_deep(body):
        raise RequestError(f"a signal can be nested at most {DEPTH_MAX} deep; send its data as a string")
    signal = {"status": "SUCCESS", "reason": f"Signal {number} received", "data": None, **body}
    if signal["status"] not in ("SUCCESS", "FAILURE"):
        raise RequestError("a signal's status must be SUCCESS or FAILURE")
    # A guest wrote the reason, and it reaches terminals.
    reason = replace_unprintable(str(signal["reason"])[:REASON_CHARS_MAX], " ")
    return {**signal, "reason": reason}


class WaitCondition(ResourceType):
    """Is complete once its handle has enough signals of success. One signal of failure fails it."""

    name = "OS::Heat::WaitCondition"
    properties = {
        "handle": Property("string", "The handle's reference.", required=True),
        "timeout": Property("number", "The seconds to wait.", required=True, minimum=1, maximum=43200),
        "count": Property(
            "integer", "The signals to wait for.", default=1, minimum=1, maximum=SIGNAL_COUNT_MAX, on_change="update"
        ),
    }
    attributes = {"data": "JSON with the `data` of each signal, by the signal's id."}
    changes_attributes = {"count": ("data",)}

    async def create(self, step: Step) -> Outcome:
        """Wait until the handle has enough signals of success. Raises ResourceFailed for a failure or the timeout.

        The timeout starts again with the controller: guests could not signal while it was away.
        """
        count = step.properties["count"]
        timeout_s = step.properties["timeout"]

        async def poll() -> Values | None:
            """Return the handle's signals once there are enough, else None."""
            signals = await _successes(step)
            return signals if len(signals) >= count else None

        with trio.move_on_after(timeout_s):
            await step.until(poll)
        signals = await _successes(step)
        if len(signals) < count:
            raise ResourceFailed(
                f"WaitConditionTimeout: {len(signals)} of {count} received in {timeout_s:g} s; see the server's console log"
            )
        data = {key: each["data"] for key, each in signals.items()}
        return Outcome({"data": json.dumps(data)})


async def _successes(step: Step) -> Values:
    """Return the signals that a wait condition's handle has got, by id. Raises ResourceFailed if one reports a failure."""
    data = await step.data_of(step.properties["handle"])
    if not data.get("is_handle"):
        raise ResourceFailed("handle is not a wait condition handle: give `get_resource` of one")
    signals: Values = data.get("signals", {})
    if reasons := [each["reason"] for each in signals.values() if each["status"] == "FAILURE"]:
        raise ResourceFailed(f"WaitConditionFailure: {';'.join(reasons[:5])}")
    return signals


TYPES: Final = (WaitConditionHandle(), WaitCondition())

"""An alarm on all events."""

from scheduler.requests.alarms import CreateAlarm
from tests.support.resources import Sample

SAMPLE = Sample(
    "alarm",
    lambda name, project: CreateAlarm(name, project, {"type": "event"}),
    parameter="alarm",
    plain="settings state urls query",
)

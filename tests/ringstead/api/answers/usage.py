"""The usage report. It is Ringstead's own, so its reference is docs/operation/usage.md."""

from ringstead.api.usage.api import API
from tests.ringstead.api.answers.shapes import TIME_Z
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

REPORT = Answer(200, {"start": TIME_Z, "end": TIME_Z, "projects": [{"project": str, str: float}]})
ANSWERS = {"GET /v1/projects": REPORT, "GET /v1/projects/{project}": REPORT}


async def tour(t: Tour) -> None:
    t.ids["project"] = "demo"
    await t.call("GET /v1/projects", admin=True)
    await t.call("GET /v1/projects/{project}")


REFERENCE = Reference(API, ANSWERS, tour, error={"error": {"code": int, "title": str, "message": str}})

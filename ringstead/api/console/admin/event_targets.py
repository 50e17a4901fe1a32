"""The webhooks and brokers that buckets can send events to, as `ringstead notify` keeps them.

Invariant: only administrators give URLs. Neither a URL's path nor a secret is shown again.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio

from proxy.reports.notifier import Notifier
from proxy.reports.senders import Endpoint, NotDelivered, send_test_event
from proxy.store.events.targets import NAME, TARGETS_MAX, Target
from ringstead.api.console.admin.projects import require_projects
from ringstead.api.console.frame.routes import ADMIN, Routes
from ringstead.api.console.frame.view import Button, Code, Done, Field, Form, Link, Page, Refused, Table, Time
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words

routes = Routes()

PATH: Final = "/buckets/targets"
_TEXT_CHARS_MAX: Final = 16 * 1024
_FORM: Final = Form(
    [
        Field("name", "Name", required=True),
        Field("url", "URL", required=True, help="https://HOST/PATH, or amqps://USER@HOST/VHOST."),
        Field(
            "secret",
            "Secret",
            "password",
            autocomplete="new-password",
            help="A bearer token, or the password of the URL's user.",
        ),
        Field("projects", "Projects that may use it", help="Separated by commas. Empty means all."),
        Field("exchange", "AMQP exchange", advanced=True),
        Field("routing_key", "AMQP routing key", help="Empty means the target's name.", advanced=True),
        Field(
            "ca",
            "CA certificates",
            "textarea",
            help="PEM. Empty means the system's certificate authorities.",
            advanced=True,
        ),
    ]
)
_REPLACE_FORM: Final = replace(_FORM, fields=_FORM.fields[1:], intro="Enter all settings again. Waiting events stay.")
_REMOVE_FORM: Final = Form(
    [Field("discard", "Discard the events that wait for it", "checkbox")],
    "Rules that use this target stop sending events.",
)


def _notifier(visit: Visit) -> Notifier:
    return Notifier(visit.backend.store.events.targets, visit.backend.key)


async def _target(visit: Visit) -> Target:
    target = (await _notifier(visit).targets.all()).get(visit.exact("name"))
    if target is None:
        raise Refused("There is no such target.", 404)
    return target


@routes.page(PATH, "Event targets", ADMIN)
async def targets(visit: Visit) -> Page:
    notifier = _notifier(visit)
    found = await notifier.targets.all()
    backlogs = {name: await notifier.backlog(name) or (0, 0) for name in found}
    table = Table(
        list(found.values()),
        {
            "Name": lambda one: one.name,
            "Address": lambda one: Code(one.shown),
            "Projects": lambda one: ", ".join(one.projects) or "all",
            "Waiting events": lambda one: backlogs[one.name][0],
            "Waiting since": lambda one: Time(backlogs[one.name][1] / 1e6),
        },
        empty="No targets. Add a webhook or an AMQP broker, and buckets can report their changes to it.",
        key=lambda one: {"name": one.name},
        actions=[f"{PATH}/{verb}" for verb in ("test", "replace", "remove")],
    )
    return Page(
        "Event targets", [table], buttons=[Button(f"{PATH}/add", primary=True)], crumbs=[Link("Buckets", "/buckets")]
    )


@routes.action(f"{PATH}/add", "Add target", ADMIN, form=_FORM)
@routes.action(f"{PATH}/replace", "Replace", ADMIN, form=_REPLACE_FORM)
async def save(visit: Visit) -> Done:
    name, projects, notifier = visit.text("name"), words(visit, "projects"), _notifier(visit)
    if not NAME.fullmatch(name):
        raise Refused("Use up to 80 letters, digits, dashes and underscores.", field="name")
    secret, ca, exchange = (visit.text(field, "") for field in ("secret", "ca", "exchange"))
    endpoint = Endpoint(visit.text("url"), secret, ca, exchange, visit.text("routing_key", name))
    if max(len(secret), len(ca)) > _TEXT_CHARS_MAX:
        raise Refused(f"The secret and the certificates have at most {_TEXT_CHARS_MAX:,} characters each.")
    if problem := endpoint.problem("the field Secret", "the field CA certificates"):
        raise Refused(problem)
    await require_projects(visit, projects, "projects")
    known = await notifier.targets.all()
    if name in known and visit.path.endswith("/add"):
        raise Refused(f"There is a target {name} already.", 409, field="name")
    if len(known.keys() | {name}) > TARGETS_MAX:
        raise Refused(f"A cluster has at most {TARGETS_MAX:,} targets. Remove one.", 409)
    await notifier.register(name, endpoint, projects)
    return Done(f"Saved the target {name}")


@routes.action(f"{PATH}/test", "Send a test event", ADMIN)
async def try_out(visit: Visit) -> Done:
    target = await _target(visit)
    try:
        await trio.to_thread.run_sync(send_test_event, _notifier(visit).endpoint(target), visit.backend.clock())
    except NotDelivered as error:
        raise Refused(str(error), 409) from None
    return Done(f"{target.name} has confirmed the test event")


@routes.action(f"{PATH}/remove", "Remove", ADMIN, form=_REMOVE_FORM, danger=True)
async def remove(visit: Visit) -> Done:
    name, notifier = (await _target(visit)).name, _notifier(visit)
    if await notifier.backlog(name) and not visit.flag("discard"):
        raise Refused(f"Events still wait for {name}. Wait, or discard them.", 409, field="discard")
    await notifier.discard(name)
    return Done(f"Removed the target {name}")

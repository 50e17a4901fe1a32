"""Sends the messages of projects' alarms. Mail goes through the mail server of the cluster's own alerts.

Invariants:
- A mail names its project in the subject, so that it can't pass for an alert or for another project's alarm.
- The operator's mail server and its answers are not shown to projects.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import structlog

from proxy.store.model import StoreError
from ringstead.alerts.delivery import deliver
from ringstead.alerts.messages import Message, one_line
from ringstead.alerts.settings import AlertSettings, Destination
from ringstead.services.controller.alarm_webhooks import post
from ringstead_common.cluster_keys import ClusterKeys
from scheduler.images.allow_list import AllowList
from scheduler.records.applications.alarms import AlarmMessageRecord

log = structlog.get_logger("ringstead.alarms")


@dataclass(frozen=True, kw_only=True)
class _AlarmMail(Message):
    """A project's alarm as a mail, in the form that the sender of alerts takes."""

    project: str
    message: AlarmMessageRecord

    @property
    def subject(self) -> str:
        fields = self.message.body
        title = f"Project {self.project}, {fields['current'].upper()}: {fields['alarm_name']}"
        return f"[{self.cluster_name}] {one_line(title, 160)}"

    @property
    def body(self) -> str:
        fields = self.message.body
        lines = (
            f"{fields['reason']}.",
            "",
            f"Alarm: {fields['alarm_name']} ({fields['alarm_id']})",
            f"State: {fields['current']}; it was {fields['previous']}",
            f"Severity: {fields['severity']}",
            "",
            f"A member of project {self.project} has set up this alarm. The console shows its history under Alarms.",
        )
        return "\n".join(map(one_line, lines))


@dataclass(frozen=True)
class AlarmSender:
    """Sends alarms' messages: to the webhooks that `webhooks` admits, and by the mail servers in `alert_settings`."""

    alert_settings: Callable[[], Awaitable[AlertSettings]]
    cluster_key: bytes | ClusterKeys
    webhooks: AllowList

    async def send(self, project: str, url: str, message: AlarmMessageRecord) -> str:
        """Send a message to a webhook or a `mailto:` URL, and return why that failed, or an empty string.

        It is a `scheduler.alarms.outbox.Send`. Each attempt at a mail takes the cluster's next mail server.
        """
        if not url.startswith("mailto:"):
            return await post(url, message, self.webhooks)
        try:
            settings = await self.alert_settings()
        except StoreError:
            return "the mail settings can't be read now"
        servers = [target for _, target in sorted(settings.targets.items()) if target.recipients]
        if not servers:
            return "the cluster has no mail server; the operator adds one with `ringstead notify alerts add`"
        destination = Destination(servers[message.attempts % len(servers)], url.removeprefix("mailto:"))
        mail = _AlarmMail(settings.cluster_name, "", project=project, message=message)
        outcome = await deliver(destination, mail, self.cluster_key)
        if not outcome.problem:
            return ""
        log.warning("an alarm's mail was not sent", project=project, to=destination.name, reason=outcome.problem)
        return "the mail server did not take it; the controller's log says why"

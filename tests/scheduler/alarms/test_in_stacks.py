"""Alarms in templates, with the real engine and simulated pools."""

import time

import pytest

from ringstead.api.core.rights import may
from scheduler.alarms.evaluator import Evaluator
from scheduler.alarms.firing import Firing
from scheduler.drivers.metrics import Load
from scheduler.errors import ServiceError
from scheduler.lifecycle.metrics.monitor import Monitor
from scheduler.records.types import ServerRecord
from scheduler.requests.alarms import ListAlarms, UpdateAlarm
from scheduler.requests.stacks import ResumeStack, SuspendStack
from scheduler.stacks.engine import signals
from tests.scheduler.alarms.conftest import SECRETS
from tests.scheduler.served import served_cloud
from tests.support.stacks import running_stacks, stack_cloud

pytestmark = pytest.mark.slow

SCALING = """
heat_template_version: 2013-05-23
resources:
  group:
    type: OS::Heat::AutoScalingGroup
    properties:
      min_size: 1
      max_size: 2
      resource:
        type: OS::Nova::Server
        properties: {flavor: small, image: debian, metadata: {metering.server_group: {get_param: OS::stack_id}}}
  up:
    type: OS::Heat::ScalingPolicy
    properties: &policy
      {adjustment_type: change_in_capacity, auto_scaling_group_id: {get_resource: group}, scaling_adjustment: 1}
  down:
    type: OS::Heat::ScalingPolicy
    properties: {<<: *policy, scaling_adjustment: -1}
  cpu_high:
    type: OS::Aodh::GnocchiAggregationByResourcesAlarm
    properties:
      metric: cpu
      aggregation_method: rate:mean
      granularity: 30
      threshold: 15000000000
      comparison_operator: gt
      alarm_actions: [{"Fn::Join": ["", [trust+, {get_attr: [up, signal_url]}]]}]
      query: {and: [{"=": {server_group: {get_param: OS::stack_id}}}, {"=": {ended_at: null}}]}
  cpu_low:
    type: OS::Ceilometer::Alarm
    properties:
      meter_name: cpu_util
      statistic: avg
      period: 30
      threshold: 10
      comparison_operator: lt
      alarm_actions: [{get_attr: [down, alarm_url]}]
      matching_metadata: {metadata.user_metadata.server_group: {get_param: OS::stack_id}}
"""


async def test_alarms_grow_and_shrink_a_group(tmp_path):
    """The new and the old type both reach their policy."""
    async with served_cloud(tmp_path, may) as cloud, running_stacks(cloud.service) as stacks:
        controller, ahead_s = cloud.controller, 0
        object.__setattr__(controller.tools, "now_s", lambda: time.time() + ahead_s)
        controller.monitor = Monitor(controller.tools)
        evaluator = Evaluator(
            controller, Firing(SECRETS, signals.deliver, signals.deliver_to), cloud.service.stacks.wake
        )
        await stacks.create("web", SCALING)
        assert (await stacks.ask(ListAlarms()))[0].record.name.startswith("web-cpu_high-")
        for cpus, size in ((0.9, 2), (0.3, 2), (0.0, 1)):
            ahead_s += 60
            for server in await controller.records(ServerRecord):
                controller.monitor.servers.add(server, 15, Load(cpus), server.host_id)
            await evaluator.run_once()
            await stacks.settled("web")
            assert len(await controller.records(ServerRecord)) == size
        await stacks.delete("web")
        assert not await stacks.ask(ListAlarms())


def template(kind="EventAlarm", **properties):
    return {"resources": {"alarm": {"type": f"OS::Aodh::{kind}", "properties": properties}}}


async def test_an_alarm_follows_its_stack(tmp_path, autojump_clock):
    """It is updated in place, suspended and checked, and a mistake is refused with its property."""
    async with stack_cloud(tmp_path) as stacks:
        with pytest.raises(ServiceError, match=r"period.*multiple of 30"):
            await stacks.create("one", template("Alarm", meter_name="cpu_util", threshold=1, period=10))
        await stacks.create("one", template())
        alarm_id = (await stacks.ids("one"))["alarm"]
        await stacks.update("one", template(event_type="*.error", query=[{"field": "traits.name", "value": "db"}]))
        await stacks.do(SuspendStack, "one", expect="SUSPEND_COMPLETE")
        (found,) = await stacks.ask(ListAlarms(id=alarm_id))
        assert (found.condition, found.record.enabled) == ("event *.error with name = db", False)
        await stacks.do(ResumeStack, "one", expect="RESUME_COMPLETE")
        await stacks.check("one")
        await stacks.ask(UpdateAlarm(alarm_id, "demo", {"severity": "critical"}))
        await stacks.check("one", "CHECK_FAILED")

"""A stack with one resource that does nothing."""

from scheduler.records.applications.stack_source import StackSource
from scheduler.requests.stacks import CreateStack
from tests.support.resources import Sample

TEMPLATE = "heat_template_version: 2021-04-16\nresources: {one: {type: 'OS::Heat::None'}}\n"
SAMPLE = Sample(
    "stack",
    lambda name, project: CreateStack(name, project, StackSource(TEMPLATE)),
    parameter="stack",
    plain="StackSource.template StackSource.name environments api_url clear_parameters destroy_data resource_name"
    " with_attributes marker ShowStack.output SignalWithSecret.resource_id PlanStack.name",
)

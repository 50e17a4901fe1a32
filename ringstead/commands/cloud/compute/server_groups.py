"""`ringstead server group`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.commands.options import ImportedChoice
from scheduler.requests.servers import CreateGroup, DeleteGroup, ListGroups

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import ListedGroupJson


@click.group(cls=Group)
def group() -> None:
    """Server groups, for affinity and anti-affinity."""


@group.command(name="create")
@click.argument("name")
@click.option(
    "--policy",
    type=ImportedChoice("scheduler.placement.request", "Policy"),
    help="Place servers on one host or on different hosts; `soft` is best effort.  [default: anti-affinity]",
)
@owner_command
def group_create(session: Session, name: str, policy: str | None, project: str) -> None:
    """Create a server group; servers join it when they are created."""
    answer = session.send(CreateGroup(name, project, **given(policy=policy)))
    session.say(answer, f"server group {name}: {answer['group']['policy']}")


_COLUMNS: ColumnsOf[ListedGroupJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "POLICY": lambda each: each["policy"],
    "SERVERS": lambda each: ", ".join(f"{member['name']}@{member['host'] or '-'}" for member in each["servers"]),
}
group_list = list_command(
    group,
    ListGroups,
    "List server groups with their servers.",
    lambda answer: answer["groups"],
    _COLUMNS,
    options=[],
)


group_delete = delete_command(group, DeleteGroup, "Delete an empty server group.")

"""`ringstead template`: the templates that the pools have themselves, and who may use them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from scheduler.requests.images import ListTemplates, SetTemplate

if TYPE_CHECKING:
    from scheduler.answers.as_json.images import TemplateJson


@click.group(cls=Group)
def template() -> None:
    """Templates of the pools, and who may use them. Imported templates are images."""


def _users(found: TemplateJson) -> str:
    """Return who may use a template."""
    if found["visibility"] == "public":
        return "all projects"
    return ", ".join(("administrators", *found["projects"]))


_COLUMNS: ColumnsOf[TemplateJson] = {
    "NAME": lambda each: each["name"],
    "POOLS": lambda each: ", ".join(each["pools"]),
    "USABLE BY": _users,
}
list_ = list_command(
    template,
    ListTemplates,
    "List the pools' templates.",
    lambda answer: answer["answer"],
    _COLUMNS,
    options=[
        click.option("--project", metavar="NAME", default="", help="Only those that this project's members may use.")
    ],
)


@template.command(name="set")
@click.argument("name")
@click.option(
    "--public/--private", default=None, help="For all projects, or for administrators and the added projects."
)
@click.option("--add-project", "add", multiple=True, metavar="NAME", help="Offer it to this project; may be repeated.")
@click.option("--remove-project", "remove", multiple=True, metavar="NAME", help="Withdraw that offer; may be repeated.")
@pass_session
def set_(session: Session, name: str, public: bool | None, **projects: Any) -> None:
    """Set who may create servers from a template. This applies to the templates of that name in all pools."""
    from scheduler.records.types import Visibility

    visibility = None
    if public is not None:
        visibility = Visibility.PUBLIC if public else Visibility.PRIVATE
    found = session.send(SetTemplate(name, visibility, **projects))["answer"]
    session.say({"template": found}, f"template {found['name']} is usable by {_users(found)}")

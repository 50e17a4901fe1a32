"""`ringstead template`: the templates that the pools have themselves, and who may use them."""

from __future__ import annotations

from typing import Any

import click

from ringstead.commands.cloud.resources import Fields, list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from scheduler.requests.images import ListTemplates, SetTemplate


@click.group(cls=Group)
def template() -> None:
    """Templates of the pools, and who may use them. Imported templates are images."""


def _users(found: Fields) -> str:
    return "all projects" if found["visibility"] == "public" else ", ".join(("administrators", *found["projects"]))


list_ = list_command(
    template,
    ListTemplates,
    "List the pools' templates.",
    {"NAME": "name", "POOLS": lambda each: ", ".join(each["pools"]), "USABLE BY": _users},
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

    visibility = None if public is None else Visibility.PUBLIC if public else Visibility.PRIVATE
    found = session.send(SetTemplate(name, visibility, **projects))["answer"]
    session.say({"template": found}, f"template {found['name']} is usable by {_users(found)}")

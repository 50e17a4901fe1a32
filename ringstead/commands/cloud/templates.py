"""`ringstead template`: the templates that the pools have themselves, and who may use them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import Controller, cloud_command, say, table
from ringstead.commands.groups import Group

if TYPE_CHECKING:
    from scheduler.requests.answers.images import TemplateDetails


@click.group(cls=Group)
def template() -> None:
    """Templates of the pools, and who may use them. Imported templates are images."""


def _plain(found: TemplateDetails) -> dict[str, Any]:
    return {"name": found.name, "visibility": found.visibility.value, "projects": found.projects, "pools": found.pools}


def _users(found: TemplateDetails) -> str:
    return "all projects" if found.visibility.value == "public" else ", ".join(("administrators", *found.projects))


@template.command(name="list")
@click.option("--project", metavar="NAME", default="", help="Only those that this project's members may use.")
@cloud_command
def list_(project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """List the pools' templates."""
    from scheduler.requests.images import ListTemplates

    found = Controller(data, config).call(ListTemplates(project))
    if as_json:
        click.echo(json.dumps([_plain(each) for each in found]))
    else:
        table(["NAME", "POOLS", "USABLE BY"], [[each.name, ", ".join(each.pools), _users(each)] for each in found])


@template.command(name="set")
@click.argument("name")
@click.option(
    "--public/--private", default=None, help="For all projects, or for administrators and the added projects."
)
@click.option("--add-project", "add", multiple=True, metavar="NAME", help="Offer it to this project; may be repeated.")
@click.option("--remove-project", "remove", multiple=True, metavar="NAME", help="Withdraw that offer; may be repeated.")
@cloud_command
def set_(name: str, public: bool | None, data: Path, config: Path | None, as_json: bool, **projects: Any) -> None:
    """Set who may create servers from a template. This applies to the templates of that name in all pools."""
    from scheduler.records.types import Visibility
    from scheduler.requests.images import SetTemplate

    visibility = None if public is None else Visibility.PUBLIC if public else Visibility.PRIVATE
    found = Controller(data, config).call(SetTemplate(name, visibility, **projects))
    say({"template": _plain(found)}, f"template {found.name} is usable by {_users(found)}", as_json=as_json)

"""The fields that describe a stack, and the `StackSource` that they give.

static/stacks.js reads uploads into these fields. A browser tells a file's name without its folder, so a reference such as
`lib/web.yaml` gets the upload `web.yaml`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from posixpath import basename

from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.view import Field, Refused
from ringstead.api.console.text_lists import pairs, pairs_field
from scheduler.parsing.parser_pool import run_parser
from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.references import environment_files, template_files


def source_fields(*, is_new: bool) -> list[Field]:
    """Return a form's fields for a template, further files, parameters and an environment. A new stack needs a template."""
    advice = "Paste it, or choose its file above."
    if not is_new:
        advice += " Leave it empty to keep the present one."
    return [
        Field("template_upload", "Template file", "file"),
        Field("template", "Template", "textarea", required=is_new, help=advice),
        Field(
            "uploads",
            "Further files",
            "file",
            help="Nested templates, and what get_file reads. The form takes 1 MiB in all.",
        ),
        pairs_field("parameters", "Parameters", {}),
        Field("environment_upload", "Environment file", "file", advanced=True),
        Field("environment", "Environment", "textarea", advanced=True),
    ]


async def read_source(inputs: Inputs, project: str, present_files: Iterable[str] = ()) -> StackSource:
    """Read a form's source. Uploads also replace the `present_files` of a stack. Raises Refused and ServiceError."""
    template = _document(inputs, "template")
    environment = _document(inputs, "environment")
    uploads = dict(zip(inputs.all("file_name"), inputs.all("file_text"), strict=False))
    source = StackSource(
        template,
        inputs.text("template_name", "template"),
        {},
        (environment,) if environment else (),
        dict(pairs(inputs, "parameters")),
    )
    if not uploads:
        return source
    return await run_parser(_with_uploads, source, uploads, list(present_files), project=project, what="the template")


def _document(inputs: Inputs, name: str) -> str:
    """Return a text area's content with Unix line breaks; empty if it is blank.

    It is not stripped: mistakes are reported by line, and the last line break may belong to a script.
    """
    text = inputs.whole(name).replace("\r\n", "\n")
    is_blank = not text.lstrip("\ufeff").strip()
    return "" if is_blank else text


def _with_uploads(source: StackSource, uploads: Mapping[str, str], present_files: Iterable[str]) -> StackSource:
    """Return the source with the uploads as its files, each under the path by which the source or the stack knows it."""
    referenced = _referenced(source, uploads)
    names = set(map(basename, referenced))
    unreferenced = [each for each in present_files if basename(each) not in names]
    keys: dict[str, str] = {}
    for key in [*referenced, *unreferenced]:
        if basename(key) in uploads:
            _claim(keys, key)
    return replace(source, files={keys.get(name, name): text for name, text in uploads.items()})


def _referenced(source: StackSource, uploads: Mapping[str, str]) -> list[str]:
    """Return the paths by which the source, and the uploaded templates that it uses, refer to uploads."""
    keys: dict[str, str] = {}
    documents = [
        (template_files, source.template, source.name),
        *((environment_files, text, "environment") for text in source.environments),
    ]
    for find, text, name in documents:
        with suppress(TemplateError):  # the plan reports it
            new = [each for each in find(text, name) if basename(each.key) in uploads and _claim(keys, each.key)]
            documents += [(template_files, uploads[basename(each.key)], each.key) for each in new if each.is_template]
    return list(keys.values())


def _claim(keys: dict[str, str], key: str) -> bool:
    """Note in `keys` that the upload with this path's base name stands for this path. Returns whether that is new.

    Raises Refused if it stands for another path already.
    """
    is_new = basename(key) not in keys
    other = keys.setdefault(basename(key), key)
    if other != key:
        raise Refused(f"One upload cannot be both {other} and {key}. Use `ringstead stack apply`.", field="uploads")
    return is_new

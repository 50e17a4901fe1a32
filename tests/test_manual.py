"""The manual against the product: links, commands, options, settings, files and messages that it names exist.

Nothing that the manual names is run. A command line is read as a shell would read it and followed through click's groups;
what stands for something to fill in (`NAME`, `…`, `[--option]`, `a | b`) is left to the reader.

Messages that the manual explains are looked for in the source, between their placeholders (`…`). Two pages are written from
the code by `docs/generate.py`; they are compared with what it would write now.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import pytest

from docs import generate
from proxy.s3 import settings as s3
from ringstead.cli import cli
from ringstead.settings.config import config_class_of
from ringstead.settings.config_file import parse

ROOT = Path(__file__).resolve().parent.parent
FENCE = re.compile(r"^(```+)[^\n]*\n.*?^\1\s*$", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"(`+)(?!`).+?(?<!`)\1(?!`)", re.DOTALL)
CODE_TEXT = re.compile(r"`([^`]+)`")
LINK = re.compile(r"\]\(([^()\s]+)\)")
HEADING = re.compile(r"^#{1,6} +(.+?)\s*#*$", re.MULTILINE)
COMMAND_LINE = re.compile(r"^(?:\$ )?(?:\S*/)?ringstead(?: |$)")


def pages() -> list[Path]:
    """Every Markdown file that git knows, or that is there where this is no checkout."""
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.md"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    names = listed.stdout.split("\0") if listed.returncode == 0 else []
    found = [ROOT / name for name in names if name and (ROOT / name).exists()]
    return found or [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("tests/*/README.md")]


PAGES = pages()
PACKAGES = ("ring", "storage_node", "replicator", "proxy", "scheduler", "ringstead", "ringstead_common")
FILE_NAME = re.compile(rf"(?:{'|'.join(PACKAGES)}|old_imports|tests|bench|docs|packaging)/[\w./-]*")
SETTINGS_FILE = re.compile(r'^    service = "(\w+)"\n(?:    .+\n)*', re.MULTILINE)


@cache
def anchors(page: Path) -> frozenset[str]:
    """The anchors that GitHub gives a page's headings: lower case, without punctuation, counted where they repeat."""
    found: dict[str, int] = {}
    names = set()
    for heading in HEADING.findall(FENCE.sub("", page.read_text())):
        text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading)
        name = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
        count = found.get(name, 0)
        found[name] = count + 1
        names.add(f"{name}-{count}" if count else name)
    return frozenset(names)


def broken_links(page: Path) -> Iterator[str]:
    """Relative links of a page whose file or anchor is not there."""
    for link in LINK.findall(CODE.sub("", FENCE.sub("", page.read_text()))):
        if re.match(r"[a-z]+:", link):
            continue
        name, _, anchor = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        if not target.exists():
            yield f"{link}: there is no such file"
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            yield f"{link}: there is no such heading"


def command_lines(text: str) -> Iterator[str]:
    """The `ringstead …` lines of a page: in code blocks, fenced or indented, and between backticks."""
    for line in text.replace(" \\\n", " ").splitlines():
        if line.startswith("    ") or COMMAND_LINE.match(line):
            for part in re.split(r"&&|; (?:do )?", line.strip()):
                if COMMAND_LINE.match(part):
                    yield part.removeprefix("$ ")
    for code in CODE_TEXT.findall(FENCE.sub("", text)):
        if COMMAND_LINE.match(code):
            yield " ".join(code.split())


def problem_of(line: str) -> str:
    """What a command line names that does not exist; empty if all is there."""
    command: click.Command = cli
    context = click.Context(command, info_name="ringstead")
    before = ""
    for word in shlex.split(line, comments=True)[1:]:
        if word == "|":
            break
        if re.match(r"--?[A-Za-z]", word):
            if word.partition("=")[0] not in options_of(command, context):
                return f"{context.command_path} has no option {word}"
        elif isinstance(command, click.Group) and not before.startswith("-"):
            if not re.fullmatch(r"[a-z][a-z_-]*", word):
                break  # a placeholder: what follows is anybody's
            known = command.get_command(context, word)
            if known is None:
                return f"{context.command_path} has no command {word}"
            command, context = known, click.Context(known, info_name=word, parent=context)
        before = word
    return ""


def options_of(command: click.Command, context: click.Context) -> set[str]:
    """The names of a command's options."""
    return {name for option in command.get_params(context) for name in (*option.opts, *option.secondary_opts)}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    """Each relative link of a page names a file that is there, and its anchor a heading in it."""
    assert list(broken_links(page)) == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_table_rows_close_their_code_marks(page: Path) -> None:
    """No row of a table has a stray backtick, which an edit leaves when it cuts a sentence."""
    rows = [line for line in FENCE.sub("", page.read_text()).splitlines() if line.startswith("|")]
    assert [row for row in rows if "`" in CODE.sub("", row)] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_exist(page: Path) -> None:
    """Each `ringstead …` line of a page names a command that exists, and options that it has."""
    problems = {line: problem_of(line) for line in command_lines(page.read_text())}
    assert {line: problem for line, problem in problems.items() if problem} == {}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_files_exist(page: Path) -> None:
    """Each file or folder of the repository that a page names between backticks is there."""
    named = [code for code in CODE_TEXT.findall(FENCE.sub("", page.read_text())) if FILE_NAME.fullmatch(code)]
    assert [name for name in named if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_settings_files_are_valid(page: Path) -> None:
    """Each settings file that a page shows has settings that exist, with values that they take."""
    for match in SETTINGS_FILE.finditer(page.read_text()):
        parse(config_class_of(match[1]), textwrap.dedent(match[0]), base=ROOT, source=page.name)


@pytest.mark.parametrize(
    ("page", "heading"),
    [
        ("operation/troubleshooting.md", "## By message"),
        ("operation/xen.md", "## Messages"),
        ("how-to/machines.md", "## Failures"),
    ],
)
def test_messages_exist(page: str, heading: str) -> None:
    """Each message that a page explains is one that the product has."""
    source = "\n".join(file.read_text() for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    source = re.sub(r'"\n\s*f?"', "", source)  # texts that go on in the next line
    table = (ROOT / "docs" / page).read_text().partition(heading)[2].partition("\n## ")[0]
    messages = [
        text for row in table.splitlines() if row.startswith("| ") for text in CODE_TEXT.findall(row.split("|")[1])
    ]
    assert len(messages) > 5
    fragments = {part.strip(" :;") for message in messages for part in message.split("…")}
    assert [fragment for fragment in fragments if fragment not in source] == []


@pytest.mark.parametrize("name", generate.PAGES)
def test_generated_pages_are_current(name: str) -> None:
    """The pages that are written from the code say what it says now."""
    current = (ROOT / "docs" / name).read_text() == generate.PAGES[name]()
    assert current, f"docs/{name} is out of date; run {generate.COMMAND}"


def test_every_option_is_explained() -> None:
    """No option of a command is without a help text: `--help` and the manual show it."""
    assert re.findall(r"^\| `-.*` \| (?:\[.*)?\|$", generate.command_line(), re.MULTILINE) == []


def test_every_page_is_listed() -> None:
    """The manual's index lists every other page of it, and the index of decisions every record."""
    contents, index = ((ROOT / name).read_text() for name in ("docs/README.md", "docs/decisions/README.md"))
    manual = [page.relative_to(ROOT / "docs") for page in ROOT.glob("docs/**/*.md") if page.parent.name != "decisions"]
    assert [page for page in manual if f"({page})" not in contents] == [Path("README.md")]
    assert [page.name for page in ROOT.glob("docs/decisions/*.md") if f"({page.name})" not in index] == ["README.md"]


def test_s3_limits_are_those_of_the_code() -> None:
    """The limits on the page about S3 are those that requests are held to."""
    limits = (ROOT / "docs/reference/s3.md").read_text().partition("## Limits")[2].partition("\n## ")[0]
    for text in (
        f"{s3.KEY_BYTES_MAX:,} bytes",
        f"{s3.UPLOAD_SIZE_BYTES_MAX >> 40} TiB",
        f"{s3.PART_BYTES_MIN >> 20} MiB at least",
        f"{s3.PART_NUMBER_MAX:,} parts",
        f"{s3.COPY_BYTES_MAX >> 30} GiB",
        f"{s3.USER_METADATA_BYTES_MAX >> 10} KiB",
        f"{s3.TAG_COUNT_MAX} for an object, {s3.BUCKET_TAG_COUNT_MAX} for a bucket",
        f"{s3.LIST_KEYS_MAX:,} keys",
    ):
        assert text in limits


def test_the_check_finds_what_is_wrong() -> None:
    """A command or an option that does not exist is found, and a placeholder is not taken for one."""
    assert problem_of("ringstead server creat web") == "ringstead server has no command creat"
    assert problem_of("ringstead server create web --flavour tiny") == "ringstead server create has no option --flavour"
    assert problem_of("ringstead ring --file ring.toml add r1z4-192.0.2.14:6200/sdb 4000") == ""
    assert problem_of("ringstead config show SERVICE") == ""

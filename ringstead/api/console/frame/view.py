"""What a page shows, as values: cells, blocks, forms and outcomes.

Problem: dozens of pages must all escape names, hide forbidden actions, fit a phone and work by keyboard.

Idea: a handler returns these values and writes no HTML. One set of templates renders them, so each of those properties is
implemented once. Links and buttons name a route by its path; the renderer asks that route's rule whether to offer it.

Things are named in the query, never in the path: object names hold slashes, dots and control characters.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Generic, Literal, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from ringstead_common.messages import short_message

ROOT = "/console"

T = TypeVar("T")
Query: TypeAlias = Mapping[str, str]
Tone: TypeAlias = Literal["good", "warn", "bad", "busy", "plain"]


def url(path: str, query: Query | None = None) -> str:
    """The address of a route. Empty values are left out."""
    given = {name: value for name, value in (query or {}).items() if value}
    return ROOT + path + (f"?{urlencode(given, quote_via=quote, errors='surrogateescape')}" if given else "")


class Refused(Exception):
    """The visitor asked for something that can't be done. The message says what to do; `field` is the input at fault."""

    def __init__(self, message: str, status: int = 400, *, field: str = "") -> None:
        super().__init__(short_message(message))
        self.status = status
        self.field = field


# ---------------------------------------------------------------------------------------------------------------- cells


@dataclass(frozen=True, slots=True)
class Link:
    """Leads to a page; plain text for those who may not see that page. Icons are named as at heroicons.com."""

    text: str
    path: str
    query: Query = field(default_factory=dict)
    icon: str = ""


@dataclass(frozen=True, slots=True)
class Badge:
    """A label that shows a state."""

    text: str
    tone: Tone = "plain"


@dataclass(frozen=True, slots=True)
class Code:
    """An identifier, address or document, in a fixed-width font. Line breaks are kept."""

    text: str
    copy: bool = False
    """With a button that copies it."""


@dataclass(frozen=True, slots=True)
class Size:
    """Shown as `1.5 GiB`."""

    size_bytes: float


@dataclass(frozen=True, slots=True)
class Time:
    """Seconds since 1970, shown in the browser's time zone; 0 is shown as a dash."""

    at_s: float


@dataclass(frozen=True, slots=True)
class Meter:
    """A bar, filled to `share` (0 to 1). It turns yellow and red when nearly full, unless it shows `progress`."""

    share: float
    text: str
    progress: bool = False


@dataclass(frozen=True, slots=True)
class Button:
    """Starts an action or opens a page. Hidden from those who may not. The label defaults to the route's title."""

    path: str
    query: Query = field(default_factory=dict)
    label: str = ""
    primary: bool = False


Cell: TypeAlias = "str | int | float | Link | Badge | Code | Size | Time | Meter | Button | tuple[Cell, ...]"

# --------------------------------------------------------------------------------------------------------------- blocks


@dataclass(frozen=True)
class Table(Generic[T]):
    """A list that can be filtered, sorted and paged. Only the page that is shown is rendered.

    columns    heading -> an item's cell. The first names the item
    key        the query that names an item to its actions
    actions    paths of the routes in each row's menu. Those declared with `bulk` are also offered for a selection
    offers     whether an action applies to an item, for example by its state
    name       prefix of this table's query parameters (`q`, `sort`, `page`); needed where a page has several
    marker     not None: the handler has read `q` and `marker` from the query, and `items` is one page. This is the next
               page's marker, empty on the last
    """

    items: Sequence[T]
    columns: Mapping[str, Callable[[T], Cell]]
    _: KW_ONLY
    title: str = ""
    empty: str = "Nothing here yet."
    key: Callable[[T], Query] = lambda item: {}
    actions: Sequence[str] = ()
    offers: Callable[[T, str], bool] = lambda item, path: True
    buttons: Sequence[Button] = ()
    name: str = ""
    marker: str | None = None
    filter_label: str = "Filter"


@dataclass(frozen=True, slots=True)
class Facts:
    title: str
    facts: Mapping[str, Cell]
    buttons: Sequence[Button] = ()


@dataclass(frozen=True, slots=True)
class Notice:
    text: str
    tone: Tone = "plain"
    details: Sequence[Cell] = ()
    buttons: Sequence[Button] = ()


@dataclass(frozen=True, slots=True)
class Tile:
    """A box with one large figure."""

    title: str
    value: Cell
    note: Cell = ""


@dataclass(frozen=True, slots=True)
class Custom:
    """A template of its own, which gets `values` and `visit` and can import the macros of parts.html.

    Live updates leave an element alone that has the attribute `data-keep`. The content security policy allows no inline
    script or style.
    """

    template: str
    values: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Beside:
    """Blocks side by side, as far as the screen is wide enough."""

    blocks: Sequence[Block]


Block: TypeAlias = Table[Any] | Facts | Notice | Tile | Custom | Beside


@dataclass(frozen=True, slots=True)
class Page:
    """A whole page. Buttons beyond the third go into a menu. `scripts` (ES modules) and `styles` are files in static/."""

    title: str
    blocks: Sequence[Block]
    _: KW_ONLY
    subtitle: Cell = ""
    buttons: Sequence[Button] = ()
    crumbs: Sequence[Link] = ()
    tabs: Sequence[Link] = ()
    live: bool = True
    scripts: Sequence[str] = ()
    styles: Sequence[str] = ()
    origins: Sequence[str] = ()
    """Other origins of the cluster that this page connects to or shows media from, such as the S3 endpoint."""


# ---------------------------------------------------------------------------------------------------------------- forms

FieldKind: TypeAlias = Literal[
    "text", "password", "number", "date", "textarea", "select", "checkbox", "checkboxes", "hidden", "file"
]


@dataclass(frozen=True, slots=True)
class Field:
    """One input. `choices` maps values to labels; a text field offers them as suggestions."""

    name: str
    label: str
    kind: FieldKind = "text"
    _: KW_ONLY
    value: str | bool | Sequence[str] = ""
    choices: Mapping[str, str] = field(default_factory=dict)
    help: str = ""
    required: bool = False
    advanced: bool = False
    """Folded away under "More options"."""
    autocomplete: str = "off"


@dataclass(frozen=True, slots=True)
class Form:
    """What an action asks before it runs, in a dialog. Without fields it is a confirmation.

    `preview` is the path of a `Routes.query` that gets the form's values at every change; its blocks appear under them.
    """

    fields: Sequence[Field] = ()
    intro: str = ""
    _: KW_ONLY
    blocks: Sequence[Block] = ()
    preview: str = ""
    submit: str = ""


@dataclass(frozen=True, slots=True)
class Done:
    """An action succeeded, or has begun.

    message    for the visitor and the audit log, so without secrets
    go         the address (see `url`) to open next; else the page is refreshed
    task_id    a task of the cloud, whose progress and outcome are shown
    show       stays in the dialog until it is closed: a new secret, a share link
    data       for a script that posted the action. With `again`, the browser posts it once more with those values.
               With `asks`, nothing has changed yet: the form stays open, and `show` adds a question to it
    """

    message: str
    _: KW_ONLY
    go: str = ""
    task_id: int | None = None
    show: Sequence[Block] = ()
    data: Mapping[str, object] = field(default_factory=dict)

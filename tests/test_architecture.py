"""The rooms' imports point down only: the tree is the architecture.

`ringstead` stands on `proxy`, `replicator` and `scheduler`, which do not know each other; those stand on `storage_node` and
`ring`, which do not know each other either. All may use `ringstead_common`.
Inside `ringstead` arrows point down from its command line to its settings.
Inside every package, at every level, what stands side by side is in an order: no two import each other, not even through
others, nor for their types alone.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from old_imports.table import MOVED

ROOT = Path(__file__).resolve().parent.parent
MAY_IMPORT: dict[str, frozenset[str]] = {
    "old_imports": frozenset(),
    "ringstead_common": frozenset(),
    "ring": frozenset(),
    "storage_node": frozenset(),
    "proxy": frozenset({"ring", "storage_node"}),
    "replicator": frozenset({"ring", "storage_node"}),
    "scheduler": frozenset({"ring", "storage_node"}),
    "ringstead": frozenset({"ring", "storage_node", "proxy", "replicator", "scheduler"}),
}
INSIDE: dict[str, frozenset[str]] = {
    "settings": frozenset(),
    "processes": frozenset(),
    "drives": frozenset(),
    "rings": frozenset({"settings", "processes"}),
    "one_machine": frozenset({"settings", "processes", "rings"}),
    "health": frozenset({"control_data", "drives", "node", "settings", "processes", "rings", "one_machine"}),
    "api": frozenset({"drives", "health", "node", "settings", "processes", "rings", "one_machine"}),
    "control_data": frozenset({"node", "settings", "processes", "rings", "one_machine"}),
    "alerts": frozenset({"health", "control_data", "settings", "processes"}),
    "services": frozenset({"drives", "settings", "processes", "rings", "one_machine"}),
    "services/backup_worker": frozenset(
        {"settings", "processes", "rings", "one_machine", "node", "services", "services/controller"}
    ),
    "services/controller": frozenset(
        {"alerts", "control_data", "settings", "processes", "rings", "one_machine", "api", "node", "health"}
    ),
    "services/daemons": frozenset({"alerts", "control_data", "drives", "settings", "processes", "rings"}),
    "services/storage": frozenset({"settings", "processes", "rings"}),
    "node": frozenset({"drives", "settings", "processes", "rings", "one_machine"}),
    "commands": frozenset({"control_data", "node", "settings", "processes", "rings", "one_machine"}),
    "commands/cloud": frozenset(
        {
            "settings",
            "processes",
            "rings",
            "one_machine",
            "services/controller",
            "api",
            "node",
            "health",
            "commands",
            "commands/cluster",
        }
    ),
    "commands/cluster": frozenset(
        {
            "settings",
            "processes",
            "rings",
            "one_machine",
            "node",
            "health",
            "alerts",
            "control_data",
            "drives",
            "commands",
            "commands/ring",
        }
    ),
    "commands/node": frozenset(
        {
            "settings",
            "processes",
            "rings",
            "one_machine",
            "node",
            "health",
            "control_data",
            "services",
            "services/storage",
            "commands",
            "commands/cloud",
            "commands/cluster",
        }
    ),
    "commands/restore": frozenset(
        {"settings", "node", "control_data", "services/controller", "commands", "commands/cloud"}
    ),
    "commands/ring": frozenset({"one_machine", "commands"}),
}
"""What each package of `ringstead` may import of the others. `errors` all may; `cli`, above them, none."""
STORE_MAY_IMPORT = frozenset({"proxy.concurrency", "proxy.store", "ring", "ringstead_common", "storage_node"})
"""What the object store stands on. Identity, access rights and both dialects stand on it."""
SCHEDULER_MAY_IMPORT = {
    "drivers": frozenset({"errors", "records"}),
    "images": frozenset({"drivers", "errors", "formats", "records"}),
}
"""What the packages that every driver shares may import of the rest of `scheduler`."""
CONTROLLER = tuple(
    f"scheduler/{name}" for name in ("lifecycle", "networks/operations", "pools", "service", "tasks", "transactions")
)
BESIDE = "services/run.py"
"""Starts the service that it is told: the one file that knows what stands beside and below it."""
PURE = {
    "ring": {"trio", "socket", "lmdb"},
    "proxy/store/model.py": {"trio", "socket", "lmdb", "httptools"},
    "proxy/s3": {"lmdb", "socket"},
    "proxy/swift": {"lmdb", "socket"},
    "storage_node/device/device.py": {"trio", "socket"},
    "storage_node/device/reads/reader.py": {"trio", "socket"},
    "replicator/daemons/totals.py": {"trio", "socket", "lmdb"},
    "scheduler/xensim/calls": {"trio", "socket", "h11"},
    "scheduler/xensim/dispatch.py": {"trio", "socket", "h11", "time"},
    "scheduler/xensim/model/pool.py": {"trio", "socket", "h11", "time"},
    "scheduler/placement": {"trio", "socket", "sqlalchemy", "XenAPI", "time", "random"},
    "scheduler/claims/check.py": {"trio", "socket", "sqlalchemy", "time", "random"},
}
"""What some rooms and files never import, since their decisions are free of it."""

SLEEP = re.compile(r"(?<![`\w])time\.sleep\b|^from time import .*\bsleep\b", re.MULTILINE)
HIDDEN_SLEEP = re.compile(r"Event\(\)\.wait(?:\(\w|,)|select\(\[\], \[\], \[\]")
PROSE = re.compile(r'""".*?"""|#[^\n]*', re.DOTALL)
"""Docstrings and comments. Parsing every file for them would take half a minute."""
FILE_NAME = re.compile(r"(?<![\w/.*-])[\w/-]+\.py\b")
MODULE_NAME = re.compile(rf"(?<![\w./@-])(?:{'|'.join(MAY_IMPORT)}|tests|bench)(?:\.[A-Za-z_]\w*)+")
NO_MODULES = re.compile(r".*\.(?:toml|md|svg|memory|py|catalog)")
"""Other files whose names look like those of modules, such as ring.toml."""
BY_KEY = re.compile(
    r"\b(?:data|options)(?:\[[\"'A-Z]|\.get\()|\bin [\w.]+\.(?:data|options)(?![\w.(])|\bdata=\{|\.submit\([^()]*\w="
)
"""Task data or server options that are read or written by a key, or a task that is submitted with loose keywords."""
FOREIGN = re.compile(r"(?:swift|botocore)/.*|handlers\.py|proxy\.py|vhdutil\.py|FileSR\.py|sdncontroller\.py")
"""Files of other projects, and a project (proxy.py), that comments refer to."""


def python_files(place: str) -> list[Path]:
    """The Python files of a room, or the one file."""
    path = ROOT / place
    return [path] if path.is_file() else sorted(path.rglob("*.py"))


@cache
def modules(path: Path) -> tuple[tuple[int, str], ...]:
    """(line, dotted name) of all that a file imports, inside functions too; of `from a import b` it is `a.b`."""
    found = []
    for node in ast.walk(ast.parse(path.read_text(), str(path))):
        if isinstance(node, ast.Import):
            found += [(node.lineno, alias.name) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: relative imports hide where a thing comes from"
            found += [(node.lineno, f"{node.module}.{alias.name}") for alias in node.names]
    return tuple(found)


def imported(path: Path) -> Iterator[tuple[int, str]]:
    """(line, top-level package) of each import in a file."""
    return ((line, module.partition(".")[0]) for line, module in modules(path))


def package_inside(module: str) -> str:
    """Which package of INSIDE a module of `ringstead` is in; the module's own name for what stands above or under all."""
    words = module.split(".")[1:]
    return next(("/".join(words[:depth]) for depth in (2, 1) if "/".join(words[:depth]) in INSIDE), words[0])


@pytest.mark.parametrize("room", sorted(MAY_IMPORT))
def test_rooms_import_downwards_only(room: str) -> None:
    """No room imports one beside it or above it."""
    forbidden = set(MAY_IMPORT) - MAY_IMPORT[room] - {room, "old_imports", "ringstead_common"}
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {package}"
        for path in python_files(room)
        for line, package in imported(path)
        if package in forbidden and not path.is_relative_to(ROOT / "old_imports/members")  # it extends all rooms
    ]
    assert not wrong


def test_the_store_knows_no_dialect() -> None:
    """It imports neither who is asking, nor what they may do, nor S3 or Swift."""
    rooms = set(MAY_IMPORT)
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {module}"
        for path in python_files("proxy/store")
        for line, module in modules(path)
        if module.partition(".")[0] in rooms - {"old_imports"}
        and not any(module.startswith(f"{allowed}.") for allowed in STORE_MAY_IMPORT)
    ]
    assert not wrong


@pytest.mark.parametrize("package", sorted(SCHEDULER_MAY_IMPORT))
def test_what_drivers_share_knows_no_driver(package: str) -> None:
    """These packages import neither a driver nor the lifecycle that uses them."""
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {module}"
        for path in python_files(f"scheduler/{package}")
        for line, module in modules(path)
        if module.startswith("scheduler.") and module.split(".")[1] not in SCHEDULER_MAY_IMPORT[package] | {package}
    ]
    assert not wrong


def test_what_projects_own_is_looked_up_in_one_module() -> None:
    """Only `scheduler.transactions.references` finds such a record by a name."""
    ownerless = re.compile(
        r"(Aggregate|Flavor|Host|Machine|Pool|QosSpec|Rule|Sr|VolumeType)Record"
    )  # a rule's group is checked
    wrong = [
        f"{path.relative_to(ROOT)}: {kind}"
        for path in (*python_files("scheduler"), *python_files("ringstead"))
        for kind in re.findall(r"store\.(?:named|matching)\(\s*[\w.]+,\s*(\w+)", path.read_text())
        if path != ROOT / "scheduler/transactions/references.py" and not ownerless.fullmatch(kind)
    ]
    assert not wrong


def test_modules_of_the_store_import_one_another_in_one_direction() -> None:
    """There is an order of its modules in which each imports earlier ones only, type annotations included."""
    paths = {".".join(path.relative_to(ROOT).with_suffix("").parts): path for path in python_files("proxy/store")}
    imports = {
        name: {found for _, module in modules(path) for found in (module, module.rpartition(".")[0]) if found in paths}
        for name, path in paths.items()
    }
    TopologicalSorter(imports).prepare()  # raises CycleError, which names the cycle


@pytest.mark.parametrize("package", sorted(INSIDE))
def test_packages_of_ringstead_import_downwards_only(package: str) -> None:
    """No package of `ringstead` imports one beside it or above it, nor the command line."""
    allowed = INSIDE[package] | {package, "errors"}
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {module}"
        for path in python_files(f"ringstead/{package}")
        if package_inside(".".join(path.relative_to(ROOT).with_suffix("").parts)) == package
        for line, module in modules(path)
        if module.startswith("ringstead.") and package_inside(module) not in allowed
        if not str(path).endswith(BESIDE)
    ]
    assert not wrong


def test_every_module_of_ringstead_has_its_package() -> None:
    """Beside the packages stand only the command line, what starts it, and the errors that all of them raise."""
    assert {path.name for path in (ROOT / "ringstead").glob("*.py")} == {
        "__init__.py",
        "__main__.py",
        "cli.py",
        "errors.py",
    }
    assert {path.parent.name for path in (ROOT / "ringstead").glob("*/__init__.py")} == {
        package for package in INSIDE if "/" not in package
    }


@cache
def imports_between_modules() -> frozenset[tuple[str, str]]:
    """(who, whom) for every import of one of our modules by another; a package's own file is its `__init__`."""
    names = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts): path
        for package in MAY_IMPORT
        for path in python_files(package)
    }
    found = set()
    for name, path in names.items():
        for _, target in modules(path):
            candidates = (target, f"{target}.__init__", target.rpartition(".")[0])
            candidates += (f"{candidates[2]}.__init__",)
            found |= {(name, candidate) for candidate in candidates if candidate in names and candidate != name}
    return frozenset(found)


def cycle_in(imports: frozenset[tuple[str, str]]) -> list[str]:
    """Modules or packages that stand side by side and import each other in a circle; empty if there are none.

    A circle of modules shows where their paths part, so this finds every one of them as well.
    """
    below: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for who, whom in imports:
        parts, others = who.split("."), whom.split(".")
        shared = next(depth for depth, (one, other) in enumerate(zip(parts, others, strict=False)) if one != other)
        below[".".join(parts[:shared])][".".join(parts[: shared + 1])].add(".".join(others[: shared + 1]))
    for siblings in below.values():
        try:
            TopologicalSorter(siblings).prepare()
        except CycleError as error:
            return list(error.args[1])
    return []


def test_no_import_cycles() -> None:
    """Neither between modules nor between packages that stand side by side, at any level."""
    # The old members stand above all packages: only an old import path loads them.
    imports = frozenset(pair for pair in imports_between_modules() if not pair[0].startswith("old_imports.members."))
    assert cycle_in(imports) == []


@pytest.mark.parametrize("place", sorted(PURE))
def test_pure_parts_do_no_io(place: str) -> None:
    """What decides does not know how things are sent or waited for."""
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {package}"
        for path in python_files(place)
        for line, package in imported(path)
        if package in PURE[place]
    ]
    assert not wrong


def test_task_data_and_server_options_are_used_by_their_fields() -> None:
    """Both are still mappings for callers of released versions, so mypy does not find a use by key."""
    wrong = [
        f"{path.relative_to(ROOT)}: {found}"
        for place in CONTROLLER
        for path in python_files(place)
        for found in BY_KEY.findall(path.read_text())
    ]
    assert not wrong


def test_every_file_opens_with_its_argument() -> None:
    """Each module says what it is for before it does anything."""
    silent = [
        str(path.relative_to(ROOT))
        for room in MAY_IMPORT
        for path in python_files(room)
        if not ast.get_docstring(ast.parse(path.read_text()))
    ]
    assert not silent


@cache
def file_names() -> frozenset[str]:
    """Every Python file by its path and by each shorter end of that, down to the bare name."""
    paths = [
        path.relative_to(ROOT).parts
        for place in (*MAY_IMPORT, "tests", "bench", "docs")
        for path in python_files(place)
    ]
    return frozenset("/".join(parts[start:]) for parts in paths for start in range(len(parts)))


@cache
def module_exists(name: str) -> bool:
    """Whether a dotted name is a module, or something that a module has."""
    parts = name.split(".")
    for depth in range(len(parts), 0, -1):
        place = "/".join(parts[:depth])
        for file in (f"{place}.py", f"{place}/__init__.py"):
            if (ROOT / file).is_file():
                return depth == len(parts) or bool(re.search(rf"\b{parts[depth]}\b", (ROOT / file).read_text()))
    return False


def test_files_and_modules_that_texts_name_exist() -> None:
    """Docstrings, comments and documentation name no file or module that has moved or gone."""
    files = [path for place in (*MAY_IMPORT, "tests", "bench", "docs") for path in python_files(place)]
    wrong = []
    for path in [*files, *ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]:
        if path.name == "CHANGELOG.md":
            continue  # its entries name what there was then
        text = path.read_text()
        if path.suffix == ".py":
            text = "\n".join(found for found in PROSE.findall(text) if not found.startswith('"""\n'))  # that is code
        names = [name for name in FILE_NAME.findall(text) if name not in file_names() and not FOREIGN.fullmatch(name)]
        names += [name for name in MODULE_NAME.findall(text) if not (NO_MODULES.fullmatch(name) or module_exists(name))]
        if path.name == "python.md":  # it also lists the earlier paths that still work
            names = [name for name in names if name.rpartition(".")[0] not in MOVED]
        wrong += [f"{path.relative_to(ROOT)}: {name}" for name in names]
    assert not wrong


def test_nothing_sleeps_in_threads() -> None:
    """Only the two modules that poll for a condition put a thread to sleep, in whatever way."""
    wrong = [
        str(path.relative_to(ROOT))
        for room in [*MAY_IMPORT, "tests", "bench"]
        for path in python_files(room)
        if SLEEP.search(text := path.read_text()) or (room != "bench" and HIDDEN_SLEEP.search(text))
    ]
    assert wrong == ["ringstead_common/waiting.py", "tests/support/waiting.py"]


def test_tls_contexts_are_made_in_one_module() -> None:
    """Every client and server gets its checks and versions from `ringstead_common.tls`."""
    makers = [
        str(path.relative_to(ROOT))
        for room in MAY_IMPORT
        for path in python_files(room)
        if re.search(r"SSLContext\(|create_default_context\(", path.read_text())
    ]
    assert makers == ["ringstead_common/tls.py"]


def test_requests_load_only_plain_types() -> None:
    """A command imports its requests at every start. What they name in annotations is imported only for mypy."""
    allowed = ("scheduler.requests.", "scheduler.errors.", "ringstead_common.")
    wrong = [
        f"{path.relative_to(ROOT)}:{node.lineno} imports {node.module}"
        for path in python_files("scheduler/requests")
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] in MAY_IMPORT
        if not f"{node.module}.".startswith(allowed)
    ]
    assert not wrong


XEN_WORDS = re.compile(r"(?i)\bxen(?:server|api|store)?\b|xcp-ng|\bxapi|xvd|\bdom0\b")
NAMES_XEN = (
    *("scheduler/xen", "scheduler/libvirt/", "scheduler/formats/xapi_records.py", "scheduler/images/xva.py"),
    "scheduler/images/demo/",
    *("scheduler/drivers/table.py", "scheduler/drivers/traits.py", "scheduler/drivers/access.py"),
    *(
        "ringstead/commands/xensim.py",
        "ringstead/commands/cloud/infrastructure/pools.py",
        "ringstead/cli.py",
        "ringstead/one_machine/",
    ),
    "ringstead/commands/cloud/client.py",
    *("scheduler/networks/", "ringstead/api/network/"),
    *("ringstead/commands/cloud/network/routers.py", "ringstead/commands/cloud/network/security_groups.py"),
)
"""Drivers, Xen's own formats and guest modules, the table and the defaults, adding and simulating pools, and project
networks, which only XCP-ng has."""


def test_the_xenapi_driver_is_reached_through_the_table() -> None:
    """Nothing outside the XenAPI driver imports it."""
    wrong = [
        f"{path.relative_to(ROOT)}:{line} imports {module}"
        for path in (*python_files("scheduler"), *python_files("ringstead"))
        if not path.is_relative_to(ROOT / "scheduler/xen")
        for line, module in modules(path)
        if module.startswith("scheduler.xen.")
    ]
    assert not wrong


def test_code_outside_drivers_does_not_name_xen() -> None:
    """Names of hypervisors and devices come from a pool's traits. Comments and docstrings may mention Xen."""
    places = ("scheduler", "ringstead/api", "ringstead/commands/cloud", "ringstead/services/controller")
    wrong = [
        f"{path.relative_to(ROOT)}: {text}"
        for place in places
        for path in python_files(place)
        if not str(path.relative_to(ROOT)).startswith(NAMES_XEN)
        for text in re.findall(r'"[^"\n]*"', PROSE.sub("", path.read_text()))
        if XEN_WORDS.search(text)
    ]
    assert not wrong


def test_vhd_is_only_a_transfer_format() -> None:
    """The lifecycle uses VHD to carry a disk to or from a driver, and nowhere else."""
    users = {
        str(path.relative_to(ROOT))
        for place in (*CONTROLLER, "scheduler/placement")
        for path in python_files(place)
        if any(".vhd." in module for _, module in modules(path))
    }
    assert users <= {
        "scheduler/lifecycle/actions/backups.py",
        "scheduler/lifecycle/actions/volume_move.py",
        "scheduler/lifecycle/backups/list_export.py",
        "scheduler/lifecycle/backups/transfers.py",
    }

"""Screenshots of the console, from a cluster that is started for them.

    python -m tests.ringstead.api.console.screenshots docs             those in docs/images
    python -m tests.ringstead.api.console.screenshots diagram          only that of the networks
    python -m tests.ringstead.api.console.screenshots matrix FOLDER    every page, and the console's speed
    python -m tests.ringstead.api.console.screenshots databases FOLDER only the pages of database instances
    python -m tests.ringstead.api.console.screenshots machines FOLDER  only the pages of physical machines
    python -m tests.ringstead.api.console.screenshots speed            the speed alone

The matrix follows links from the first page, with zero, ten and ten thousand items, at three widths, light and dark. It
fails if anything overlaps or is cut off, a script fails, or axe-core finds a violation.
"""

from __future__ import annotations

import io
import json
import math
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from urllib.parse import urlsplit

import click
from PIL import Image

from ringstead.api.console.cluster.survey import FRESH_S
from tests.ringstead.api.console import sample_data
from tests.ringstead.api.console.browser import CHROMIUM, TIMEOUT_MS, Tab, chromium
from tests.ringstead.api.console.database_sample import DatabaseSample, served_databases
from tests.ringstead.api.console.machine_sample import MachineSample, served_machines
from tests.ringstead.api.console.network_sample import Sample, sample_for_browser
from tests.support.cluster import TestCluster

IMAGES = Path(__file__).parents[4] / "docs" / "images"
SCREENS = ((390, 844), (2560, 1440), (1280, 800))
DOWNLOADS = ("/export", "/download", "/view", "/zip")
OBJECTS = f"/buckets/browse?bucket={sample_data.BUCKET}"
LONG_LISTS = {OBJECTS: "scan-987", "/users": "user-987", "/projects": "team-987", "/servers": "worker-987"}
_WATCH_FRAMES = """
() => {
  let last = null;
  window.longestFrameMs = 0;
  requestAnimationFrame(function frame(now) {
    longestFrameMs = Math.max(longestFrameMs, now - (last ?? now));
    last = now;
    requestAnimationFrame(frame);
  });
}
"""


@contextmanager
def new_console() -> Iterator[Tab]:
    if CHROMIUM is None:
        raise click.ClickException("chromium is not installed")
    with tempfile.TemporaryDirectory() as folder, chromium() as browser:
        cluster = TestCluster(Path(folder, "data"), "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
        try:
            tab = Tab(browser, cluster.start())
            tab.sign_in()
            tab.open("/hosts")
            tab.sees("z3")
            yield tab
        finally:
            cluster.stop()


def take_five(tab: Tab) -> None:
    def save(name: str, path: str, scheme: str = "light") -> None:
        tab.page.emulate_media(color_scheme=scheme)
        tab.open(path)
        tab.page.get_by_text("Counting backups").wait_for(state="hidden")
        Image.open(io.BytesIO(tab.page.screenshot())).save(IMAGES / f"console-{name}.png", optimize=True)
        click.echo(IMAGES / f"console-{name}.png")

    IMAGES.mkdir(exist_ok=True)
    tab.page.set_viewport_size({"width": 1360, "height": 880})
    save("overview", "/")
    save("topology", "/topology?zone=r1z2&lose=1", "dark")
    save("objects", OBJECTS)
    save("servers", "/servers", "dark")
    tab.open("/devices")
    tab.click("Add device")
    tab.submit(zone="4")
    tab.page.wait_for_url("**/ring")
    save("ring", "/ring")


def take_stack(tab: Tab) -> None:
    """It needs the image debian-12."""
    tab.page.set_viewport_size({"width": 1360, "height": 880})
    tab.open("/stacks")
    tab.click("Create stack")
    tab.submit(new_name="shop", template=Path(__file__).with_name("sample_stack.yaml").read_text())
    tab.click("Apply plan")
    tab.page.get_by_role("button", name="Update").wait_for()
    tab.page.reload()  # without the toast
    Image.open(io.BytesIO(tab.page.screenshot())).save(IMAGES / "console-stack.png", optimize=True)
    click.echo(IMAGES / "console-stack.png")


def take_diagram() -> None:
    """It needs libvirt hosts, so it has a cloud of its own."""
    with (
        tempfile.TemporaryDirectory() as folder,
        sample_for_browser(Path(folder), Sample.add_shop) as cluster,
        chromium() as browser,
    ):
        tab = Tab(browser, cluster)
        tab.sign_in()
        tab.open("/networks/diagram")
        picture = Image.open(io.BytesIO(tab.page.locator(".diagram").screenshot()))
        picture.save(IMAGES / "console-diagram.png", optimize=True)
        click.echo(IMAGES / "console-diagram.png")


def pages(tab: Tab) -> Iterator[str]:
    """Open one page of each kind that links lead to; yields a name for it."""
    waiting, seen = ["/", "/topology?zone=r1z1", "/topology?zone=r1z1&lose=1"], {"/"}
    for path in waiting:
        tab.open(path)
        for link in tab.page.evaluate("[...document.links].map((link) => link.href)"):
            kind = urlsplit(link).path.removeprefix("/console")
            if link.startswith(tab.url) and kind not in seen and not kind.endswith(DOWNLOADS):
                seen.add(kind)
                waiting.append(link.removeprefix(tab.url))
        yield (
            (urlsplit(path).path[1:].replace("/", "-") or "overview")
            + "-zone" * ("zone=" in path)
            + "-lost" * ("lose=" in path)
        )


def inspect(tab: Tab, folder: Path, name: str, *, axe: bool) -> int:
    """Photograph and check the open page; -> the number of faults."""
    status = tab.page.evaluate("performance.getEntriesByType('navigation')[0].responseStatus")
    faults = [f"status {status}"] * (status != 200)
    for (width, height), scheme in product(SCREENS, ("dark", "light")):
        tab.page.set_viewport_size({"width": width, "height": height})
        tab.page.emulate_media(color_scheme=scheme)
        tab.page.screenshot(path=folder / f"{name}-{width}-{scheme}.jpg", caret="initial")
        found = tab.layout_faults() if scheme == "light" else []
        if axe and (width, scheme) in ((390, "dark"), (1280, "light")):
            found += tab.accessibility_faults()
        faults += [f"{width} {scheme}: {fault}" for fault in found]
    faults += tab.faults
    tab.faults.clear()
    click.echo("\n  ".join([f"{folder.name} items, {name}: {len(faults)} faults", *faults[:6]]))
    return len(faults)


def inspect_databases(folder: Path) -> int:
    """They need libvirt hosts, so they have a cloud of their own; -> the number of faults."""
    tabs = {f"shop-{tab}": f"/{tab}?name=shop" for tab in ("show", "backups", "contents", "settings", "metrics", "log")}
    paths = {"list": "", **tabs, "troubled": "/show?name=reports", "deleted": "/backups?name=wiki"}
    return inspect_sample(folder, "databases", paths, DatabaseSample.add_shop, served_databases)


def inspect_machines(folder: Path) -> int:
    """They need installers that call, so they have a cloud of their own; -> the number of faults."""
    paths = {"list": "", **{name: f"/show?name={name}" for name in ("joining", "failed", "manual")}}
    return inspect_sample(folder, "machines", paths, MachineSample.add_rack, served_machines)


def inspect_sample(folder: Path, area: str, paths: dict[str, str], fill, served) -> int:
    with (
        tempfile.TemporaryDirectory() as data,
        sample_for_browser(Path(data), fill, served) as cluster,
        chromium() as browser,
    ):
        tab, fault_count = Tab(browser, cluster), 0
        tab.sign_in()
        for name, path in paths.items():
            tab.open(f"/{area}{path}")
            fault_count += inspect(tab, folder, f"{area}-{name}", axe=True)
    return fault_count


def measure_first_page(tab: Tab) -> None:
    times_ms = []
    for _ in range(7):
        tab.page.wait_for_timeout(1000 * FRESH_S)  # so that each asks the devices again
        tab.open("/")
        timing = tab.page.evaluate("performance.getEntriesByType('navigation')[0].toJSON()")
        times_ms.append(timing["serverTiming"][0]["duration"])
    size_bytes = tab.page.evaluate("performance.getEntries().reduce((sum, e) => sum + (e.encodedBodySize ?? 0), 0)")
    click.echo(
        f"first page: {size_bytes} bytes, median {statistics.median(times_ms):.0f} ms, most {max(times_ms):.0f} ms"
    )


def measure_lists(tab: Tab, lists: dict[str, str]) -> None:
    browser = tab.page.context.browser
    for path, words in lists.items():
        tab.open(path)
        tab.page.get_by_role("searchbox").click()
        browser.start_tracing(categories=["toplevel"])
        tab.page.evaluate(_WATCH_FRAMES)
        for step in (*[200] * 10, *[-200] * 10):
            tab.page.mouse.wheel(0, step)
        tab.page.keyboard.type(words, delay=200)
        deadline_s = time.monotonic() + TIMEOUT_MS / 1000
        # Not `tab.sees`: Playwright's search runs in the page, and would be its longest task.
        while not tab.page.evaluate("text => document.body.textContent.includes(text)", f"{words}6"):
            assert time.monotonic() < deadline_s, f"{path} was not filtered"
            tab.page.wait_for_timeout(200)
        frame_ms = tab.page.evaluate("longestFrameMs")
        events = json.loads(browser.stop_tracing())["traceEvents"]
        pages = {one["tid"] for one in events if one.get("args", {}).get("name") == "CrRendererMain"}
        cpu_ms = max((one.get("tdur", 0) for one in events if one.get("tid") in pages), default=math.nan) / 1000
        click.echo(f"{path}: longest frame {frame_ms:.0f} ms; longest task of the page {cpu_ms:.0f} ms of CPU")


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
def docs() -> None:
    """Write the screenshots of the documentation."""
    with new_console() as tab:
        sample_data.add_ten(tab.cluster)
        take_five(tab)
        take_stack(tab)
    take_diagram()


@main.command()
def diagram() -> None:
    """Write the screenshot of the network diagram."""
    take_diagram()


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option("--items", type=click.Choice(["0", "10", str(sample_data.MANY)]), help="Only with this many.")
def matrix(folder: Path, items: str | None) -> None:
    """Photograph and check every page."""
    stages = {0: (), 10: (sample_data.add_ten, sample_data.add_awkward), sample_data.MANY: (sample_data.add_many,)}
    stages = {count: steps for count, steps in stages.items() if items in (None, str(count))}
    with new_console() as tab:
        stranger = Tab(tab.page.context.browser, tab.cluster)
        stranger.open("/sign-in")
        fault_count = inspect(stranger, folder / "0", "sign-in", axe=True)
        for count, steps in stages.items():
            for step in steps:
                step(tab.cluster)
            measure_first_page(tab)
            if count == sample_data.MANY:
                measure_lists(tab, LONG_LISTS)
            fault_count += sum(inspect(tab, folder / str(count), name, axe=count == 10) for name in pages(tab))
    fault_count += inspect_databases(folder / "10") + inspect_machines(folder / "10") if 10 in stages else 0
    if fault_count:
        raise click.ClickException(f"{fault_count} faults")


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
def databases(folder: Path) -> None:
    """Photograph and check the pages of database instances."""
    if fault_count := inspect_databases(folder):
        raise click.ClickException(f"{fault_count} faults")


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
def machines(folder: Path) -> None:
    """Photograph and check the pages of physical machines."""
    if fault_count := inspect_machines(folder):
        raise click.ClickException(f"{fault_count} faults")


@main.command()
def speed() -> None:
    """Measure the first page, and a folder of ten thousand objects."""
    with new_console() as tab:
        sample_data.add_many_objects(tab.cluster)
        measure_first_page(tab)
        measure_lists(tab, {OBJECTS: LONG_LISTS[OBJECTS]})


if __name__ == "__main__":
    main()

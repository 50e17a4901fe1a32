"""The metrics of replication, as scrapers get them."""

from prometheus_client.parser import text_string_to_metric_families

from proxy.monitoring.metrics import Metrics
from ringstead.services.daemons.link_figures import LINKS_PER_FILE, write_figures
from tests.support.link_statuses import NOW_US, link_status

ODD = 'payroll"} 1\n\\東京'


async def scraped(folder, *, trusted):
    page = (await Metrics("proxy", folder).page(servers=trusted)).decode()
    samples = (one for family in text_string_to_metric_families(page) for one in family.samples)
    found = {(one.name.removeprefix("ringstead_"), one.labels.get("bucket")): one.value for one in samples}
    return {key: value for key, value in found.items() if not key[0].startswith("proxy_")}


async def test_only_trusted_scrapers_get_the_names_of_buckets(tmp_path):
    """Others get totals without paused links, and any name survives the exposition format."""
    statuses = [
        link_status(ODD, backlog=3, age_s=60, problem="down"),
        link_status("logs", backlog=1, age_s=5, failure="refused"),
        link_status("paused", backlog=9, age_s=9000, problem="down", failure="refused", enabled=False),
    ]
    write_figures(tmp_path, "links", statuses, NOW_US)
    totals = {"backlog": 4, "oldest_seconds": 60, "failed_keys": 1, "blocked_links": 1}
    assert await scraped(tmp_path, trusted=False) == {(f"remote_{name}", None): value for name, value in totals.items()}
    found = await scraped(tmp_path, trusted=True)
    names = ("backlog", "oldest_seconds", "failed_keys", "blocked", "paused", "comparison_time_seconds")
    assert [found[f"link_{name}", ODD] for name in names] == [3, 60, 0, 1, 0, NOW_US / 1e6]
    assert (found["link_paused", "paused"], found["link_blocked", "paused"]) == (1, 0)


async def test_series_come_and_go_with_their_links(tmp_path):
    """More links than fit one file are all shown, and none once they are stopped."""
    for count in (LINKS_PER_FILE + 1, 0):
        write_figures(tmp_path, "links", [link_status(str(number)) for number in range(count)], NOW_US)
        assert sum(name == "link_backlog" for name, _ in await scraped(tmp_path, trusted=True)) == count

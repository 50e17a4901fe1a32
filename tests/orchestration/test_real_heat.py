"""The same templates and updates through our engine and through real Heat, on one cluster."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.openstack import start
from bench.stacks.engines import HEAT, own_engine, real_heat
from bench.stacks.inventory import inventory
from bench.systems.ringstead import Ringstead
from tests.support.sizes import full_size_only

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(1200),
    full_size_only,
    pytest.mark.skipif(not (HEAT / "installed").exists(), reason="run `make build/orchestration/installed`"),
]
FILES = {path.name: path.read_text() for path in Path(__file__).with_name("templates").iterdir()}
UPDATES = {
    "functions.yaml": [{}, {"stage": "live", "count": 3}, {"stage": "test", "count": 1, "flag": "off", "ratio": 2}],
    "cloud.yaml": [
        {"note": "second", "dns": "192.0.2.54,192.0.2.55", "spare_address": "10.7.0.61"},
        {"flavor": "small", "extra_port": 8443, "spare_cidr": "10.5.0.0/24"},
        {"size": 2},
        {"package": "apache2"},
    ],
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("heat")
    with ExitStack() as stack:
        cloud = start(stack, folder / "cluster", Ringstead.checkout, 1)
        cloud.command("network", "create", "outside", "--vlan", "10", "--subnet", "198.18.0.0/24", "--external")
        ours = stack.enter_context(own_engine(cloud))
        yield cloud, ours, stack.enter_context(real_heat(cloud, ours, folder))


def history(cloud, engine, name):
    """What can be seen after the creation, each update and the deletion, as lines."""
    seen, ids = [], {}
    try:
        engine.create(template=FILES[name], files=FILES)
        for step, parameters in enumerate([None, *UPDATES[name]]):
            if parameters is not None:
                engine.update(**parameters)
            before, ids = ids, engine.physical_ids()
            seen += [f"{step}: {key} is {'kept' if before.get(key) == ids[key] else 'new'}" for key in ids]
            seen += [f"{step}: {key} = {json.dumps(value, sort_keys=True)}" for key, value in engine.outputs().items()]
            seen += [f"{step}: {line}" for line in inventory(cloud)]
    finally:
        if engine.stack:
            engine.delete()
    return Counter(seen + inventory(cloud))


@pytest.mark.parametrize("name", UPDATES)
def test_both_engines_agree(site, name):
    """They give the same outputs, replace the same resources, and leave the same things in the cloud."""
    cloud, *engines = site
    ours, heats = (history(cloud, engine, name) for engine in engines)
    differences = [f"{line} (only ours)" for line in ours - heats] + [f"{line} (only Heat)" for line in heats - ours]
    if differences:
        pytest.fail("\n".join(sorted(differences)))

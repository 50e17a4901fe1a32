"""Prints what cloud-init's parsers make of a config drive's files: `read_with_cloud_init.py PACKAGES LABEL FOLDER`.

Only parsers and a renderer are called. No data source is searched for, and nothing is applied to this machine.
"""

import json
import sys
from types import SimpleNamespace


def main(packages: str, label: str, folder: str) -> None:
    """cloud-init is imported from `packages`."""
    sys.path.append(packages)
    from cloudinit import net, util
    from cloudinit.net import eni, network_state
    from cloudinit.sources import DataSourceConfigDrive, DataSourceNoCloud
    from cloudinit.sources.helpers import openstack

    net.get_ib_hwaddrs_by_interface = dict  # would list this machine's NICs
    if label == "cidata":
        source = DataSourceNoCloud.DataSourceNoCloud
        files = util.pathprefix2dict(folder, required=["user-data", "meta-data"], optional=["network-config"])
        seed = DataSourceNoCloud._merge_new_seed({"meta-data": {}}, files)
        meta, user_data, network = seed["meta-data"], seed["user-data"], seed["network-config"]
    else:
        source = DataSourceConfigDrive.DataSourceConfigDrive
        seed = DataSourceConfigDrive.read_config_drive(folder)
        meta, user_data = seed["metadata"], seed["userdata"]
        network = openstack.convert_net_json(seed["networkdata"], known_macs={})
    found = {
        "id": meta["instance-id"],
        "hostname": meta["local-hostname"],
        "keys": source.get_public_ssh_keys(SimpleNamespace(metadata=meta, version=seed.get("version"))),
        "config": util.load_yaml(user_data),
        "macs": [each["mac_address"] for each in network["config"] if each["type"] == "physical"],
        "interfaces": eni.network_state_to_eni(network_state.parse_net_config_data(network, skip_broken=False)),
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])

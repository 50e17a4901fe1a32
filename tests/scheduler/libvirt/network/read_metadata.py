"""Prints what cloud-init's data sources read from a metadata service: `read_metadata.py PACKAGES ADDRESS`.

Nothing is applied to this machine. cloud-init has the real metadata address as a default in several places, so an audit hook
ends the process before it connects to any address but the given one, or looks up any name.
"""

import json
import os
import sys
from functools import partial


def main(packages: str, address: str) -> None:
    """cloud-init is imported from `packages`."""

    def allow_only_the_service(event: str, arguments: tuple) -> None:
        if event in ("socket.connect", "socket.sendto"):
            host = arguments[1][0]
        elif event in ("socket.getaddrinfo", "socket.gethostbyname"):
            host = arguments[0]
        else:
            return
        if host != address:
            print(f"cloud-init tried to reach {host}", file=sys.stderr, flush=True)
            os._exit(1)

    sys.addaudithook(allow_only_the_service)
    os.environ["no_proxy"] = "*"
    sys.path.append(packages)
    from cloudinit import helpers, net, util
    from cloudinit.net import eni, network_state
    from cloudinit.sources import DataSourceEc2, DataSourceOpenStack
    from cloudinit.sources.helpers import ec2, openstack

    url = f"http://{address}"
    net.get_ib_hwaddrs_by_interface = dict
    util.is_resolvable_url = lambda _: True  # it would look up invented names
    DataSourceOpenStack.detect_openstack = lambda **_: True  # it would read this machine's DMI
    own = {"metadata_urls": [url], "max_wait": 60, "timeout": 60}
    settings = {"datasource": {"OpenStack": own, "Ec2": own}, "datasource_list": ["OpenStack"]}
    paths, found = helpers.Paths({"cloud_dir": "/nonexistent"}), {}

    def describe(source) -> dict:
        assert source._get_data()
        return {
            "id": source.get_instance_id(),
            "hostname": source.metadata["local-hostname"],
            "keys": source.get_public_ssh_keys(),
            "user_data": source.userdata_raw.hex(),
            "zone": source.availability_zone,
        }

    for cloud in (DataSourceEc2.CloudNames.UNKNOWN, DataSourceEc2.CloudNames.AWS):  # on AWS it uses IMDSv2
        source = DataSourceEc2.DataSourceEc2(settings, None, paths)
        source._cloud_name = cloud
        found[cloud] = describe(source) | {"has_token": bool(source._api_token)}
    # OpenStack's data source ignores `metadata_urls` when it reads the EC2 form too.
    ec2.get_instance_metadata = partial(ec2.get_instance_metadata, metadata_address=url)
    source = DataSourceOpenStack.DataSourceOpenStack(settings, None, paths)
    found["openstack"] = describe(source)
    network = openstack.convert_net_json(source.network_json, known_macs={})
    found["interfaces"] = eni.network_state_to_eni(network_state.parse_net_config_data(network, skip_broken=False))
    found["ec2_address"] = source.ec2_metadata["local-ipv4"]
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])

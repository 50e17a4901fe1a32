"""The network agent of a node: that of `scheduler.libvirt.network`, with the node's signatures on its lease datagrams."""

from __future__ import annotations

from ringstead.node.lease_signatures import NodeSigner
from scheduler.libvirt.network.__main__ import main

if __name__ == "__main__":
    main(NodeSigner)

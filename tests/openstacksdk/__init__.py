"""openstacksdk's functional tests, against a new cluster with libvirt hosts. See docs/reference/openstack-sdk.md."""

"""Tempest's tests of the OpenStack Powered lists, against a new cluster. See docs/reference/openstack-interop.md."""

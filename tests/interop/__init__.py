"""Tempest's tests of the OpenStack Powered lists, against a new cluster. See docs/openstack-interop.md."""

"""The Bare Metal API (Ironic). It is for administrators."""

"""The API tests of octavia-tempest-plugin, against a new cluster. See docs/how-to/load-balancers.md."""

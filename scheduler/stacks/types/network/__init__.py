"""The resource types of Neutron and Octavia."""

"""What an OpenStack API accepts must read back unchanged, or Terraform replaces the resource on every run.

`resources.py` has a valid request for each kind of resource, `probe.py` varies each of its fields, and `test_readback.py`
has the exceptions. A new field needs no entry, unless only special values are valid: then give it a sample.
"""

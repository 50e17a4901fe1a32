"""The promises in the docstrings of `scheduler.drivers`, checked against every driver.

A test gets a `rig`: one driver at a pool of two hosts. It uses only the interface, and asks the rig for what happens outside
it: a guest writes, a stranger makes a VM, a host dies. What only one driver does is tested beside that driver.
"""

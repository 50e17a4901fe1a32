"""`network trace`: follows a connection through the plan that the hosts carry out. Pure; it sends no packet.

tests/networks/test_random_clouds.py compares its verdicts with real packets.
"""

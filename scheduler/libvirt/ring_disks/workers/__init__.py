"""Processes for busy disks: see docs/decisions/busy-disks-get-a-process.md.

policy.py decides, lender.py and loan.py act in the service, worker.py is the other process, and handover.py runs in both.
"""

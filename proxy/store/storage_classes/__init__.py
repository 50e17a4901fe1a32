"""The cluster's storage policies and classes, their totals, and the objects that wait for another one."""

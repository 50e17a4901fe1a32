"""Clusters of several nodes, in network namespaces."""

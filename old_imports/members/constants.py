"""Module constants of releases 0.1 and 0.2 that have no equivalent today, with their released values."""

from typing import TypeVar

import structlog

from storage_node.wire.operations import Status

A = TypeVar("A")
T = TypeVar("T")
BLOB_DATA_BYTES = 16
EMPTY_SHA256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
HOST_WEIGHT_MAX = 1e9
IMAGES_MAX = 1000
LEAVINGS_PAGE = 100
PORTS_MAX = 64
PROTOCOLS = ("tcp", "udp", "icmp", "any")
TABLE_WIDTH = 1000
TAKEN_NAME = "suspects.taken"
TOMBSTONE_SUCCESS = frozenset((Status.APPLIED, Status.MISSING))

api_log = structlog.get_logger("ringstead.api")
control_log = structlog.get_logger("ringstead.control")
server_log = structlog.get_logger("proxy.server")
swift_log = structlog.get_logger("proxy.swift")

"""Support code for the end-to-end tests. The most common names are re-exported here."""

from harness.assertions import assert_equal, assert_error, short_repr, wait_until
from harness.files import assert_same_tree, body, crc32, map_files, read_tree, shard_files, write_tree
from harness.ports import free_port, free_ports
from harness.server import Server
from harness.settings import (
    BINARY,
    CLOCK_ENV,
    FIXTURES,
    KIB,
    LOG_ENV,
    MIB,
    NO_RETRIES,
    PASSWORD,
    REGION,
    ROOT,
    SECRET,
    SECRET_NAME,
    START_SECONDS,
    TARGET,
    TOOLS,
    USER,
)
from harness.signing import mac, sha256, sign, signing_key

__all__ = [
    "BINARY",
    "CLOCK_ENV",
    "FIXTURES",
    "KIB",
    "LOG_ENV",
    "MIB",
    "NO_RETRIES",
    "PASSWORD",
    "REGION",
    "ROOT",
    "SECRET",
    "SECRET_NAME",
    "START_SECONDS",
    "TARGET",
    "TOOLS",
    "USER",
    "Server",
    "assert_equal",
    "assert_error",
    "assert_same_tree",
    "body",
    "crc32",
    "free_port",
    "free_ports",
    "mac",
    "map_files",
    "read_tree",
    "sha256",
    "shard_files",
    "short_repr",
    "sign",
    "signing_key",
    "wait_until",
    "write_tree",
]

"""Paths, credentials and constants that all tests share."""

import os
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# Removed from the environment because the server rejects unknown SARSEN_* variables.
BINARY = pathlib.Path(os.environ.pop("SARSEN_BINARY", None) or TARGET / "debug/sarsen").absolute()
FIXTURES = ROOT / "cluster-tests/fixtures"
TOOLS = pathlib.Path(sys.executable).parent
USER, PASSWORD, REGION = "client-suite", "client-suite-secret", "us-east-1"
# The secret key of test users, and the names of variables that hold secrets. No secret may be logged.
SECRET, SECRET_NAME = "a-secret-of-a-user", re.compile("(SECRET|SECRET_KEY|SECRET_ID|PASSWORD|PASSWD|TOKEN)$")
# LOG_LEVEL sets the log level of all servers.
LOG_ENV = {"SARSEN_LOG": os.environ["LOG_LEVEL"]} if "LOG_LEVEL" in os.environ else {}
# The settings of libfaketime. All processes of a test need the same clock (`scripts/soak future`).
CLOCK_ENV = {name: value for name, value in os.environ.items() if name.startswith(("FAKETIME", "LD_PRELOAD"))}
# Stops the background writes to the internal bucket. The released binary and MinIO reject these variables.
HISTORY_OFF = {"SARSEN_AUDIT_HISTORY": "off", "SARSEN_USAGE_HISTORY": "off"}
KIB, MIB = 1 << 10, 1 << 20
START_SECONDS = 30
NO_RETRIES = {"retries": {"max_attempts": 0}}

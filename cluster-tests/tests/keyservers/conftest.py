"""`scripts/soak keyservers` runs this folder. Other suites lack its peers."""

import os

collect_ignore_glob = [] if "KEY_SERVER_PEERS" in os.environ else ["*"]

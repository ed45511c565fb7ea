"""`scripts/soak released` runs this folder. Other suites lack the binary of the released commit."""

import os

collect_ignore_glob = [] if "RELEASED_BINARY" in os.environ else ["*"]

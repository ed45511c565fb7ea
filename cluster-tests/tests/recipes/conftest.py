"""`scripts/soak recipes` runs this folder. Other suites lack its compilers."""

import os

collect_ignore_glob = [] if "RUN_RECIPES" in os.environ else ["*"]

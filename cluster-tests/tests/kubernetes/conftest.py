"""`scripts/soak kubernetes` runs this folder. Other suites lack Kubernetes."""

import os

collect_ignore_glob = [] if "KUBERNETES_TOOLS" in os.environ else ["*"]

"""`scripts/soak keycloak` runs this folder. Other suites lack Keycloak."""

import os

collect_ignore_glob = [] if "KEYCLOAK_ARCHIVE" in os.environ else ["*"]

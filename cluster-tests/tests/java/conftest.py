"""`scripts/soak java` runs this folder. Other suites lack the SDK."""

import os

collect_ignore_glob = [] if "MINIO_JAVA_LIBS" in os.environ else ["*"]

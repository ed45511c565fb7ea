"""The suites, results and scheduler of `scripts/soak`."""

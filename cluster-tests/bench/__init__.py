"""The benchmarks that `scripts/bench` runs; see docs/bench.md."""

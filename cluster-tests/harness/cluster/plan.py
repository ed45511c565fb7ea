"""Cluster size, test duration and random seed, as set on the command line."""

import random
from dataclasses import dataclass

from harness.cluster.lab import Lab


@dataclass(frozen=True)
class Plan:
    """The parameters of cluster tests."""

    nodes: int
    drives: int
    seconds: float
    rounds: int
    seed: str

    def rng(self, label):
        return random.Random(f"{self.seed}/{label}")

    def lab(self, **options):
        return Lab(self.nodes, self.drives, **options)

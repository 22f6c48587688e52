"""Compares strongly connected components with networkx, with useful and useless time hints."""

from __future__ import annotations

from random import Random

import networkx as nx
import numpy as np

from splitbrain.checkers.isolation.components import strong_components


def test_components_match_networkx() -> None:
    count = 0
    for seed in range(250):
        random = Random(seed)
        size = random.randint(2, 40)
        times = [random.randrange(size) for _ in range(size)]
        back_chance = random.choice([0.0, 0.05, 0.5])
        pairs = [random.sample(range(size), 2) for _ in range(random.randint(1, 80))]
        pairs = [
            (a, b) if times[a] <= times[b] or random.random() < back_chance else (b, a)
            for a, b in pairs
        ]
        components = nx.strongly_connected_components(nx.from_edgelist(pairs, nx.DiGraph))
        expected = {frozenset(part) for part in components if len(part) > 1}
        source, target = (np.array(ends) for ends in zip(*pairs, strict=True))
        for vertex_times in (None, np.array(times), np.zeros(size, np.int64)):
            numbers = strong_components(size, source, target, vertex_times).tolist()
            assert {
                frozenset(
                    vertex for vertex, component in enumerate(numbers) if component == number
                )
                for number in set(numbers) - {-1}
            } == expected, seed
        count += len(expected)
    assert count > 100

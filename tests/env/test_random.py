"""Streams depend on the seed and the name, and their distributions have the right statistics.

The tolerances are six standard deviations of the estimate. The seed is fixed, so the tests are not
flaky.
"""

import collections
import math
import random

import pytest

from splitbrain.env.random import Random, Stream

DRAWS = 20_000


def stream(*names: object) -> Stream:
    return Random(11).stream("test", *names)


def is_near(values: list[float], mean: float, deviation: float) -> bool:
    """Return whether the mean of the values is within six standard errors of ``mean``."""
    actual_mean = sum(values) / len(values)
    return abs(actual_mean - mean) <= 6 * deviation / math.sqrt(len(values))


def test_equal_names_give_equal_streams_and_different_names_differ() -> None:
    draws = {name: [stream(name).zipf(1000) for _ in range(1)] for name in range(50)}
    assert draws == {name: [stream(name).zipf(1000)] for name in range(50)}
    assert len({draw for (draw,) in draws.values()}) > 10


def test_a_stream_matches_pythons_generator() -> None:
    """This ensures that seeds recorded by older versions still reproduce the same runs."""
    own_stream, python_stream = Stream(5), random.Random(5)
    for _ in range(100):
        assert own_stream.random() == python_stream.random()
        assert own_stream.randint(0, 99) == python_stream.randint(0, 99)
        assert own_stream.sample(range(9), 4) == python_stream.sample(range(9), 4)


@pytest.mark.parametrize("skew", [0.0, 0.5, 1.0, 2.0])
@pytest.mark.parametrize("count", [1, 2, 10, 500])
def test_zipf_ranks_have_the_expected_frequencies(count: int, skew: float) -> None:
    draws = stream("zipf", count, skew)
    counts = collections.Counter(draws.zipf(count, skew) for _ in range(DRAWS))
    assert set(counts) <= set(range(count))
    total = sum((rank + 1) ** -skew for rank in range(count))
    for rank in range(min(count, 10)):
        probability = (rank + 1) ** -skew / total
        deviation = math.sqrt(DRAWS * probability * (1 - probability))
        assert abs(counts[rank] - DRAWS * probability) <= 6 * deviation


@pytest.mark.parametrize("mean", [1e-3, 1.0, 40.0])
def test_exponential_has_the_expected_mean_and_variance(mean: float) -> None:
    draws = stream("exponential", mean)
    values = [draws.exponential(mean) for _ in range(DRAWS)]
    assert min(values) >= 0
    assert is_near(values, mean, mean)
    assert is_near([value**2 for value in values], 2 * mean**2, math.sqrt(20) * mean**2)


@pytest.mark.parametrize("chance", [0.01, 0.3, 0.9, 1.0])
def test_geometric_has_the_expected_mean(chance: float) -> None:
    draws = stream("geometric", chance)
    values = [draws.geometric(chance) for _ in range(DRAWS)]
    assert min(values) >= 1
    assert is_near(
        [float(value) for value in values], 1 / chance, math.sqrt(1 - chance) / chance
    )
    assert is_near([float(value == 1) for value in values], chance, 0.5)


def test_weighted_chooses_in_proportion_to_the_weights() -> None:
    draws = stream("weighted")
    weights = {"a": 5, "never": 0, "b": 0.5, "c": 4.5}
    counts = collections.Counter(draws.weighted(weights) for _ in range(DRAWS))
    assert counts["never"] == 0
    for name, weight in weights.items():
        probability = weight / 10
        assert abs(counts[name] - DRAWS * probability) <= 6 * math.sqrt(
            DRAWS * probability * (1 - probability)
        )


def test_nonempty_subset_is_uniform_in_size_and_order() -> None:
    draws = stream("subset")
    subsets = [draws.nonempty_subset("abcd") for _ in range(DRAWS)]
    sizes = collections.Counter(len(subset) for subset in subsets)
    assert set(sizes) == {1, 2, 3, 4}
    deviation = math.sqrt(DRAWS * 0.25 * 0.75)
    assert all(abs(count - DRAWS / 4) <= 6 * deviation for count in sizes.values())
    assert all(len(set(subset)) == len(subset) for subset in subsets)
    first = collections.Counter(subset[0] for subset in subsets)
    assert all(abs(count - DRAWS / 4) <= 6 * deviation for count in first.values())


def test_shuffled_produces_all_orders_equally_often() -> None:
    draws = stream("shuffled")
    items = ["x", "y", "z"]
    orders = collections.Counter(tuple(draws.shuffled(items)) for _ in range(DRAWS))
    assert items == ["x", "y", "z"]
    assert len(orders) == 6
    deviation = math.sqrt(DRAWS / 6 * 5 / 6)
    assert all(abs(count - DRAWS / 6) <= 6 * deviation for count in orders.values())


@pytest.mark.parametrize(
    "draw",
    [
        lambda draws: draws.zipf(0),
        lambda draws: draws.zipf(3, -1),
        lambda draws: draws.exponential(0),
        lambda draws: draws.geometric(0),
        lambda draws: draws.geometric(1.5),
        lambda draws: draws.weighted({}),
        lambda draws: draws.weighted({"a": 0}),
        lambda draws: draws.weighted({"a": 3, "b": -1}),
        lambda draws: draws.nonempty_subset([]),
    ],
)
def test_invalid_parameters_are_rejected(draw) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(ValueError, match=r"^invalid |empty sequence"):
        draw(stream())

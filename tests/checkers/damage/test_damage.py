"""Damages valid histories of every model, and compares ``splitbrain.check`` with an oracle."""

import json
from collections import Counter
from random import Random

import pytest

import splitbrain as sb
from splitbrain.checkers.isolation.levels import stronger, weaker
from splitbrain.runner import catalog
from tests.rotation import deep_seeds

from . import invariants, objects, transactions
from .histories import Damage, Malformed, events_of, scheduled

SUBJECTS = objects.SUBJECTS | transactions.SUBJECTS | invariants.SUBJECTS


def verdicts_of(subject, operations):
    verdicts = subject.oracle(operations)
    return verdicts if subject.option else {None: verdicts}


def compare(model, operations, random, path):
    """Check a history with a random value of the model's option, and return the verdict."""
    subject = SUBJECTS[model]
    events = events_of(operations, subject.request)
    text = "\n".join(map(json.dumps, events))
    path.write_text(text)
    # Only a file reaches the code that works on columns.
    history = random.choice([path, [sb.Op(**json.loads(line)) for line in text.splitlines()]])
    options = {"model": model, **subject.fixed_options}
    try:
        expected = verdicts_of(subject, operations)
    except Malformed:
        with pytest.raises(sb.RequestError):
            sb.check(history, **options)
        return "rejected"
    choice = random.choice(list(expected))
    if subject.option:
        options[subject.option] = choice
    result = sb.check(history, **options)
    claims = [] if result.verdict == "unknown" else [(choice, result.verdict == "valid")]
    if model in transactions.SUBJECTS:  # the result also decides other levels
        claims += [(level, True) for best in result.stats["holds"] for level in weaker(best)]
        claims += [(level, False) for level in stronger(result.stats["ruled_out"])]
    wrong = {name: claim for name, claim in claims if expected[name] not in (claim, None)}
    assert not wrong, f"{wrong} with {options}: {result.summary}\n{text}"
    return "undefined" if expected[choice] is None else result.verdict


def damaged_histories(model, random):
    subject = SUBJECTS[model]
    valid, other = subject.generate(random), subject.generate(random)
    assert False not in verdicts_of(subject, scheduled(valid)).values(), valid
    return [valid, *Damage(random, valid, other)]


def test_every_model_has_an_oracle():
    assert SUBJECTS.keys() == set(catalog.builtin().models)


@pytest.mark.parametrize("model", SUBJECTS)
def test_a_sample_of_damage_gets_the_verdict_of_the_oracle(model, tmp_path):
    random = Random(0)
    count = 40 if model in transactions.SUBJECTS else 12
    verdicts = {
        compare(model, scheduled(operations), random, tmp_path / "history.jsonl")
        for operations in random.sample(damaged_histories(model, random), count)
    }
    assert verdicts & {"valid", "invalid"}


@pytest.mark.parametrize("seeds", deep_seeds(range(1, 8)))
def test_all_damage_gets_the_verdict_of_the_oracle(seeds, tmp_path):
    total = Counter()
    for model in SUBJECTS:
        total.update(
            compare(model, scheduled(operations), random, tmp_path / "history.jsonl")
            for random in map(Random, seeds)
            for operations in damaged_histories(model, random)
        )
    assert total["unknown"] + total["undefined"] < total.total() / 4, total

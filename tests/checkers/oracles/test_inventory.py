"""Every checker names the test that compares it with an oracle, or the reason why it needs none."""

import re
from pathlib import Path

import splitbrain
from splitbrain.runner import catalog

TESTS = Path(__file__).parents[1]
SOURCE = Path(splitbrain.__file__).parent

FILE_MODELS = "damage/test_damage.py::test_a_sample_of_damage_gets_the_verdict_of_the_oracle"
"""The test next to it fails if a model for history files has no oracle."""

ORACLES = {
    "FileModel": FILE_MODELS,
    "IsolationChecker": FILE_MODELS,
    "LinearizableChecker": FILE_MODELS,
    "BankChecker": FILE_MODELS,
    "EchoChecker": FILE_MODELS,
    "LongForkChecker": FILE_MODELS,
    "MonotonicChecker": FILE_MODELS,
    "SnapshotChecker": FILE_MODELS,
    "VersionedChecker": FILE_MODELS,
    "WriteSkewChecker": FILE_MODELS,
    "AvailabilityChecker": "test_availability.py::test_figures_match_their_definitions",
    "ConvergenceChecker": "test_convergence.py::test_verdict_matches_a_comparison_of_all_pairs",
    "EdgeChecker": "../systems/minitikv/checkers/test_edge.py::test_checker_agrees_with_the_oracle",
    "LeasedKeysChecker": "test_leased_keys.py::test_verdicts_agree_with_brute_force",
    "ListingChecker": "test_object_stores.py::test_listings_agree_with_the_oracle",
    "ObjectsChecker": "test_object_stores.py::test_linearizable_objects_agree_with_the_oracle",
    "ReadAfterWriteChecker": "test_object_stores.py::test_read_after_write_agrees_with_the_oracle",
    "ReadValuesChecker": "test_read_values.py::test_agrees_with_brute_force",
    "SetFullChecker": "test_set_full.py::test_outcomes_match_the_definition",
    "StalenessChecker": "test_staleness.py::test_ages_match_the_definition",
    "TimestampChecker": "transactions/test_replay.py::test_each_bug_is_reported_with_an_expected_kind",
    "UniqueIdsChecker": "test_unique_ids.py::test_verdict_matches_a_comparison_of_all_pairs",
    "VersionAgeChecker": "test_version_age.py::test_ages_match_the_quadratic_implementation",
    "WatchChecker": "watch/test_watch.py::test_verdicts_agree_with_brute_force",
    "CounterChecker": "oracles/test_workloads.py::test_replicated_counters",
    "HoldersChecker": "oracles/test_workloads.py::test_locks",
    "LogChecker": "oracles/test_workloads.py::test_logs",
    "QueueChecker": "oracles/test_workloads.py::test_queues_with_commit_timestamps",
    "ReplicatedSetChecker": "oracles/test_workloads.py::test_replicated_sets",
    "DurabilityChecker": "oracles/test_durability.py::test_durability",
    "FinalReadsChecker": "oracles/test_durability.py::test_final_reads",
    "LostTableChecker": "oracles/test_durability.py::test_lost_tables",
    "WitnessKeysChecker": "oracles/test_durability.py::test_witness_keys",
    "ComparisonChecker": "oracles/test_replicas.py::test_replica_comparison",
    "ReplicaChecker": "oracles/test_replicas.py::test_replicas_of_regions",
    "transactions.invariants.InvariantChecker": "oracles/test_replicas.py::test_storage_invariants",
}

WITHOUT_ORACLE = {
    "relays a recorded event": [
        "AttemptChecker",
        "NodeCrashChecker",
        "PodsChecker",
        "UndecodableChecker",
        "UnhandledChecker",
        "runs.invariants.InvariantChecker",
    ],
    "only counts, and is always valid": ["MessagesChecker", "StatsChecker"],
    "states that another check did not run": ["NoWitnessKeys", "Skipped"],
    "decides whether a run tested enough, and examines no data": ["Earned"],
    "passes the history to other checkers": [
        "Checker",
        "Composed",
        "Only",
        "WithoutLaggingNodes",
    ],
}


def checker_classes():
    """Yield the full name of each class that defines ``check``, even if it is not registered."""
    for path in SOURCE.rglob("*.py"):
        text, module = (
            path.read_text(),
            ".".join(path.relative_to(SOURCE).with_suffix("").parts),
        )
        for method in re.finditer(r"\n    def check\(\s*self,\s*_?history\b", text):
            name = re.findall(r"^class (\w+)", text[: method.start()], re.MULTILINE)[-1]
            yield f"splitbrain.{module}.{name}"


def test_every_checker_has_an_oracle_or_a_reason():
    classes = set(checker_classes())
    for factory in catalog.builtin().checkers.values():
        assert (
            f"{factory.check.__module__}.{factory.check.__qualname__}".removesuffix(".check")
            in classes
        )
    entries = [*ORACLES, *(name for names in WITHOUT_ORACLE.values() for name in names)]
    matches = {
        entry: [name for name in classes if name.endswith(f".{entry}")] for entry in entries
    }
    assert not {entry: names for entry, names in matches.items() if len(names) != 1}
    assert classes == {name for (name,) in matches.values()}
    for test in ORACLES.values():
        path, function = test.split("::")
        assert f"\ndef {function}(" in (TESTS / path).read_text(), test

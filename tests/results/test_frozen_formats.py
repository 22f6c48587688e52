"""Facts that stored files carry only as text keep their form, and can be read back."""

import pytest

from splitbrain.checkers.bands import NODE_EXITED, POD_GONE
from splitbrain.checkers.runs.lost_data import discarded_in, discarded_text
from splitbrain.checkers.runs.node_crash import SUPERVISED_EXIT, lines_since_start, start_line
from splitbrain.checkers.runs.outside_files import EMPTY_DISK
from splitbrain.checkers.runs.plays import with_particulars, without_particulars
from splitbrain.env import launchers
from splitbrain.errors import NodeFailed
from splitbrain.harness.workers import one_line
from splitbrain.results.bands import failed_node
from splitbrain.results.drill.record import SkipCause, skip_cause, why_text
from splitbrain.results.hunt_text import BROKE_ONCE, undecided_text
from splitbrain.results.text import split_details, with_verdict, without_verdict
from splitbrain.results.verdict_layout import Entry
from splitbrain.results.verdict_text.lines import VerdictText
from splitbrain.substrates.kubernetes.exits import describe_code
from splitbrain.substrates.tools.child import describe_exit
from splitbrain.systems.maelstrom import relay


def test_the_discarded_data_is_found_in_a_proof():
    text = discarded_text(["wal (2 bytes)"], 4096)
    assert text == "lost unsynced changes to 1 file (wal (2 bytes)), 4,096 bytes"
    assert discarded_in(f"no process; {text}") == text
    assert not discarded_in("no process; lost nothing: all data was synced")


def test_the_markers_in_stored_histories_keep_their_text():
    assert EMPTY_DISK == "the disk had no data"
    assert POD_GONE == "the old pod is gone"
    assert NODE_EXITED == "the node exited"
    assert SUPERVISED_EXIT == "-- restarting after exit status"
    assert launchers.FAILED == relay.FAILED == "-- splitbrain's launcher failed: "


def test_the_node_that_did_not_restart_is_found_in_the_error_of_a_fault():
    error = one_line(NodeFailed("db-1", "exit code 3", ["last words"]))
    assert error == "NodeFailed: node db-1: exit code 3 last words"
    assert failed_node(error) == "db-1"
    assert failed_node("HostError: node db-1: no free port") is None


def test_the_reason_of_a_crash_keeps_its_form():
    assert describe_exit(1) == describe_code(1) == "exit code 1"
    assert describe_exit(-6) == describe_code(134) == "signal SIGABRT"


def test_the_stored_lines_of_a_verdict_are_split_into_labels_and_texts():
    evidence = (("3.070 s", "process 6 wrote  103"), ("", "and: 104"), ("fault", "kill"))
    entries = tuple(Entry(label, text) for label, text in evidence)
    text = VerdictText(verdict="invalid", headline="lost", entries=entries)
    assert split_details(text.details) == (list(evidence), "")
    earlier = ["  3.070 s  process 6 wrote  103", "           and: 104", "  fault    kill"]
    assert split_details([*earlier, "1 anomaly"]) == (list(evidence), "1 anomaly")


def test_a_log_is_split_at_the_last_start():
    assert start_line(2, "kv") == "-- start 2 of kv"
    assert lines_since_start(["1.0 old", f"2.0 {start_line(2, 'kv')}", "2.1 new"]) == [
        "2.1 new"
    ]


def test_the_problem_of_a_play_is_separated_from_its_particulars():
    text = with_particulars("its fault failed", "refused (111)")
    assert text == "its fault failed (refused (111))"
    assert without_particulars(text) == "its fault failed"


def test_a_headline_keeps_its_own_colons():
    sentence = with_verdict("key 5: lost", "invalid")
    assert sentence == "INVALID: key 5: lost"
    assert without_verdict(sentence, "invalid") == "key 5: lost"
    assert without_verdict("key 5: lost", "invalid") == "key 5: lost"


@pytest.mark.parametrize("code", ["another shard", "deadline", "interrupted"])
def test_the_cause_of_skipped_seeds_does_not_depend_on_the_detail(code):
    assert skip_cause(code) is SkipCause(code)
    assert skip_cause(why_text(code, "any: words")) is SkipCause(code)
    assert skip_cause(f"{code}-db is not installed") is None


def test_a_doubtful_error_keeps_its_key_but_is_not_reported_as_refuted():
    assert BROKE_ONCE == "an error that did not recur"
    text, _ = undecided_text(BROKE_ONCE)
    assert "did not recur" not in text

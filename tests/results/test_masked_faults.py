"""A valid verdict counts only the faults that had an effect."""

from splitbrain.results.bands import Application
from splitbrain.results.verdict_text import tested


def fault(name, **proof):
    return Application(fault=name, targets=("n1",), proof=({"target": "n1", **proof},))


def test_masked_faults_are_counted_separately():
    faults = [
        fault("kill", effective=True),
        fault("pause", effective=True),
        fault("pause", masked="kill"),
        fault("partition", masked="kill"),
        fault("kill", masked="idleness"),
    ]
    assert [line.text for line in tested.tested_lines((), None, "", faults)] == [
        "with 1 kill and 1 pause",
        "not counting 1 partition and 1 pause, because another fault masked them",
    ]

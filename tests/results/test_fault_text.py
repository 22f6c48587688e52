"""The sentences and nouns with which verdicts describe faults."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from scripts.reference.wordings import bundled_injectors
from splitbrain.contracts.fault_wording import bundled_wordings
from splitbrain.nemesis.base import declared_wording
from splitbrain.nemesis.faults.nodes import Kill
from splitbrain.results.bands import Application, bands_of, describe
from splitbrain.results.fault_text import fault_count, fault_sentence
from splitbrain.runner.catalog import builtin
from splitbrain.runner.faults import bundled_faults

PAST_TENSE = re.compile(r"\b(was|were|wrote|got|ran|lost|[a-z]+ed)\b")


@pytest.mark.parametrize("targets", [(), ("n1",), ("n1", "n2")])
def test_every_bundled_fault_has_a_sentence(targets: tuple[str, ...]) -> None:
    for name in bundled_injectors():
        assert name in bundled_wordings(), f"{name} has no wording, or run make reference"
        text = fault_sentence(bundled_wordings()[name], targets, {})
        assert text is not None, f"every sentence of {name} needs a parameter"
        assert PAST_TENSE.search(text), text
        assert not re.search(r"^n1 were|^n1 and n2 was|^one or more nodes was|[{}]", text), text


def test_bundled_faults_of_one_name_have_one_wording() -> None:
    """The history would record any other wording, and a seed would no longer replay."""
    for system in ("", *builtin().systems):
        for name, fault in bundled_faults(system).injectors.items():
            assert declared_wording(fault) in (None, bundled_wordings()[name]), name


@pytest.mark.parametrize(
    ("fault", "targets", "parameters", "text"),
    [
        ("rate", ("n2",), {"rate_kbps": 64}, "n2's bandwidth was limited"),
        ("corruption", (), {"links": [["n1", "n2"]]}, "some messages between nodes were corrupted"),
        ("delay", ("n1",), {"delay_ms": 1500, "direction": "to"},
         "messages to n1 were delayed by 1.50 s"),
        ("transfer", ("n1",), {"from": "n1", "to": "n3"},
         "the leadership was transferred from n1 to n3"),
        ("lost-reply", ("api/db",), {}, "some calls from api to db lost their responses"),
        ("kill", (), {}, "one or more nodes were killed"),
        ("mine", ("n1",), {}, "the mine fault was injected on n1"),
        ("delete", ("n1",), {}, "the delete fault was injected on n1"),  # no pod was deleted
    ],
)  # fmt: skip
def test_the_first_sentence_with_known_fields_is_used(
    fault: str, targets: tuple[str, ...], parameters: dict[str, Any], text: str
) -> None:
    assert describe(Application(fault=fault, targets=targets, parameters=parameters)) == text


class Unplug(Kill):
    name = "unplug"
    wording = splitbrain.FaultWording("pulled plug", "{nodes} {was} unplugged")


class Renamed(Kill):
    name = "renamed"


class Unrelated(Kill):
    name = "unrelated"
    wording = "the plugin's own attribute"  # type: ignore[assignment]


@pytest.mark.parametrize(
    ("fault", "text", "count"),
    [
        (Unplug, "n1 was unplugged", "2 pulled plugs"),
        (Renamed, "the renamed fault was injected on n1", "2 renamed faults"),
        (Unrelated, "the unrelated fault was injected on n1", "2 unrelated faults"),
    ],
)
def test_the_history_alone_describes_the_fault_of_a_plugin(
    fault: type[Kill], text: str, count: str, tmp_path: Path
) -> None:
    result = splitbrain.run(
        "register",
        nemesis=[fault],
        time_limit=8,
        seed=1,
        nodes=1,
        results_dir=tmp_path,
    )
    band = bands_of(result.history)[0]
    assert (describe(band), fault_count(band.wording, 2)) == (text, count)

"""The plugins in the docs are extracted from their pages, and give the documented verdicts."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.harness.validate import MistakeDetector
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.runs import StoredRun, read_run

DOCS = Path(__file__).resolve().parents[2] / "docs"
TEXT = (
    (DOCS / "reference" / "systems.md").read_text().partition("## Complete examples")[2]
    + (DOCS / "guides" / "plugins.md").read_text()
    + (DOCS / "reference" / "plugins.md").read_text()
)
SYSTEM, WORKLOAD, CHECKER, FAULT, MODEL, FAULT_CLASS = re.findall(
    r"```python\n(.*?)```", TEXT, flags=re.DOTALL
)
COMMANDS = re.findall(r"^splitbrain (run .* --load my_.*)$", TEXT, re.MULTILINE)
((FAULT_COMMAND, FAULT_OUTPUT),) = re.findall(
    r"```console\n\$ splitbrain (.*?)\n(.*?)```", TEXT, flags=re.DOTALL
)


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)


def run(code: str, command: str = FAULT_COMMAND) -> tuple[int, str, StoredRun]:
    """Save the code as the plugin that the command loads, and run the command."""
    Path(re.findall(r"--load (\S+)", command)[0]).write_text(code)
    result = CliRunner().invoke(main, command.split())
    assert "Traceback" not in result.output
    return result.exit_code, result.stdout, read_run(Path("store", "latest").resolve())


@pytest.mark.deep_except("system", "model", "workload")
@pytest.mark.parametrize(
    ("code", "command", "verdict"),
    [
        pytest.param(SYSTEM, 0, "VALID: .*linearizable", marks=pytest.mark.processes),
        pytest.param(SYSTEM, 1, "INVALID: lost (data|write)", marks=pytest.mark.processes),
        (WORKLOAD, 2, "VALID: .*unique"),
        (CHECKER, 3, r"INVALID: slow response.*\n.* of key \d+ took 1\.\d+ s"),
        (CHECKER, 4, "VALID: "),
        (MODEL, 5, "VALID: .*linearizable"),
    ],
    ids=["system", "system-killed", "workload", "checker", "checker-option", "model"],
)
def test_each_plugin_gives_the_documented_verdict(
    code: str, command: int, verdict: str
) -> None:
    exit_code, stdout, _ = run(code, COMMANDS[command])
    assert re.search(f"^{verdict}", stdout, re.MULTILINE), stdout
    assert exit_code == int(verdict.startswith("INVALID"))


def proofs(recorded: StoredRun, f: str) -> list[dict[str, object]]:
    """Return the unmasked proofs of all operations with this function."""
    found = [
        proof
        for op in recorded.history
        if op.f == f
        for proof in op.value.get("proof", ())
        if "masked" not in proof
    ]
    assert found
    return found


def test_the_custom_fault_is_proven_and_healed() -> None:
    exit_code, stdout, recorded = run(FAULT)
    assert exit_code == 0
    assert FAULT_OUTPUT in stdout
    assert {proof["effective"] for proof in proofs(recorded, "start-rewind")} == {True}
    assert {proof["effective"] for proof in proofs(recorded, "stop-rewind")} == {True}
    events = [(op.f, op.value) for op in recorded.history if op.process < 0]
    # The main phase ends during a fault, so the last stop comes from the heal phase.
    heal_phase = events[events.index(("phase", {"phase": "heal"})) :]
    assert "stop-rewind" in dict(heal_phase)
    started = [value["id"] for f, value in events if f == "start-rewind" and "proof" in value]
    stopped = [value["id"] for f, value in events if f == "stop-rewind" and "proof" in value]
    assert sorted(started) == sorted(stopped)
    assert [op.error for op in recorded.history if op.f == "heal-all"] == [None, None]


def test_a_fault_without_effect_makes_the_verdict_unknown() -> None:
    body = "    await run.testbed.clock.jump(node, -86_400_000)\n"
    assert body in FAULT
    exit_code, _, recorded = run(FAULT.replace(body, "    pass\n"))
    assert (exit_code, recorded.result.reason) == (3, "no-effect")
    assert {proof["effective"] for proof in proofs(recorded, "start-rewind")} == {False}


def test_a_bug_that_leaves_a_fault_unhealed_ends_the_run() -> None:
    start = "async def heal(run, node):\n"
    broken = FAULT.replace(start, start + "    run.world\n")
    exit_code, stdout, _ = run(
        broken, FAULT_COMMAND.replace("--time-limit 30", "--time-limit 7")
    )
    assert (exit_code, "VALID" in stdout) == (4, False)


def test_a_bug_in_every_stop_of_a_fault_is_a_reason_to_end_the_run() -> None:
    mistake = {"mistake": "fault.py:9: AttributeError: 'Stall' object has no attribute 'world'"}
    stop = Op(process=NEMESIS, type="info", f="stop-stall", error="AttributeError", ext=mistake)
    detector = MistakeDetector((), ())
    assert any(detector.observe(stop) for _ in range(3))


def test_the_fault_class_is_proven_by_round_trip_times() -> None:
    exit_code, _, recorded = run(FAULT_CLASS, FAULT_COMMAND.replace("rewind", "slow-sender"))
    assert exit_code == 0
    for proof in proofs(recorded, "start-slow-sender"):
        assert proof["effective"] is True
        before, after = map(float, re.findall(r"([\d.]+) ms", str(proof["observed"])))
        assert after - before >= 99

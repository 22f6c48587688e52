"""The report's section on pods."""

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.pod_logs import container_ends
from splitbrain.results.report import ReportData, build_report


def test_section_is_bounded_escaped_and_has_the_end_of_every_container(tmp_path):
    lines = []
    for number in range(30):
        lines += ["<" * 500] * 60 + [f"<b>end {number}.", "-- container db ended"]
    log = tmp_path / "a.log"
    log.write_text("".join(f"2027-01-01T10:00:00.0Z {line}\n" for line in lines))
    event = {"kind": "kubernetes-event", "time_ns": 1, "node": "a", "text": "x" * 200}
    stuck = {"kind": "stuck", "text": "<b>stuck"}
    data = ReportData(
        result=Result(verdict="valid", summary=""),
        spec=TestSpec(workload="register", substrate="kubernetes", nodes=("a",)),
        history=History([Op(process=NEMESIS, type="info", f="pod-event", value=stuck)]),
        events=[event] * 500 + [{**event, "type": "Warning", "text": "<b>warning"}],
        pod_logs={"a": container_ends(log), "b": container_ends(tmp_path / "missing.log")},
    )

    section = build_report(data).partition('id="pods"')[2].partition("</section>")[0]

    assert len(section) < 250_000
    for text in ("stuck", "warning", *(f"end {number}." for number in range(30))):
        assert f"&lt;b&gt;{text}" in section
    assert "lines omitted" in section
    assert "All of them are in events.jsonl" in section

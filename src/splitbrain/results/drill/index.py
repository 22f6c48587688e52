"""``index.html``: a self-contained page for a drill, which is readable without JavaScript.

The page starts with the overall result and the matrix of workloads and faults. It then lists the
scenarios, worst first, with their figures and, for each run, the verdict, a link to the report and
the command that repeats it. Earlier drills of the same name come last. The script only adds search,
sorting, filters and copy buttons.

The page uses the report's style and escaping, and its content security policy, which blocks all
requests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from urllib.parse import quote

import msgspec

from splitbrain.results.drill import cases
from splitbrain.results.drill.record import STATUSES, DrillRecord, ScenarioRecord, Status
from splitbrain.results.report.template import page_assets, resource, templates_of, tone_of

RUNS_MAX = 50
"""The maximum number of runs shown per scenario. Unexpected results are shown first."""

_HERE = "splitbrain.results.drill"
_FIGURE_LABELS = {
    "lost": "lost",
    "recovery_s": "recovery",
    "outage_s": "outage",
    "availability": "availability",
}
_CELLS_PER_SCENARIO_MAX = 4

EarlierDrill = tuple[str, DrillRecord]
"""The directory name and record of an earlier drill, which is a sibling of the current one."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One scenario in the table.

    Attributes:
        place: its position in the drill file, starting at 1.
        cases: the runs that are shown, worst first.
        left_out: the number of runs that are not shown.
        verdicts: the number of runs with each verdict.
        before: its status in each earlier drill and the time of that drill, oldest first.
    """

    place: int
    scenario: ScenarioRecord
    cases: Sequence[cases.Case]
    left_out: int
    verdicts: Mapping[str, int]
    before: Sequence[tuple[Status, str]]


class Matrix(msgspec.Struct, frozen=True, kw_only=True):
    """The scenarios as a matrix, with a line for each test and a column for each set of faults.

    Attributes:
        columns: the faults and the substrate of each column.
        lines: the workload, system and bugs of each line, and its scenarios in each column.
        beside: the number of scenarios that are omitted because they share no column with others.
    """

    columns: Sequence[tuple[str, str]]
    lines: Sequence[tuple[tuple[str, str, tuple[str, ...]], Sequence[Sequence[Row]]]]
    beside: int


def index_page(record: DrillRecord, earlier: Sequence[EarlierDrill] = ()) -> str:
    """Render the page. The output is deterministic, byte for byte."""
    rows = rows_of(record, earlier)
    statuses = Counter(row.scenario.status for row in rows)
    outcome = cases.outcome(record)
    script = resource("index.js", _HERE)
    style = f"{resource('report.css')}\n{resource('index.css', _HERE)}"
    context = {
        "record": record,
        "tone": tone_of(outcome),
        "outcome": outcome,
        "headline": cases.headline(record),
        "counts": cases.counts_line(record),
        "rows": rows,
        "matrix": matrix_of(rows),
        "figures": list(_FIGURE_LABELS.items()),
        "meanings": cases.FIGURES,
        "ranks": STATUSES,
        "statuses": [(status, statuses[status]) for status in STATUSES if statuses[status]],
        "earlier": earlier[::-1],
        "link": lambda run: quote(cases.report_of(record, run), errors="replace"),
        **page_assets(style, script),
    }
    templates = templates_of(
        _HERE,
        (
            cases.symbol,
            cases.faults_text,
            cases.figure_text,
            cases.worst_figure,
            cases.long_time,
        ),
    )
    return templates.get_template("index.html.j2").render(context)


def rows_of(record: DrillRecord, earlier: Sequence[EarlierDrill] = ()) -> list[Row]:
    """Return the scenarios of this shard, worst first and then in file order."""
    earlier_statuses = [
        (
            drill.started or name,
            {scenario.name: scenario.status for scenario in drill.scenarios},
        )
        for name, drill in earlier
    ]
    rows = []
    for position, scenario in enumerate(record.scenarios, start=1):
        if cases.is_in_shard(scenario):
            ordered_cases = sorted(
                cases.cases_of(scenario), key=lambda case: STATUSES.index(case.status)
            )
            statuses = [
                (statuses_by_name.get(scenario.name, "pending"), when)
                for when, statuses_by_name in earlier_statuses
            ]
            rows.append(
                Row(
                    place=position,
                    scenario=scenario,
                    cases=ordered_cases[:RUNS_MAX],
                    left_out=len(ordered_cases[RUNS_MAX:]),
                    verdicts=Counter(run.verdict for run in scenario.runs),
                    before=[
                        entry for entry in statuses if entry[0] not in ("pending", "running")
                    ],
                )
            )
    return sorted(rows, key=lambda row: STATUSES.index(row.scenario.status))


def matrix_of(rows: Sequence[Row]) -> Matrix | None:
    """Arrange the rows as a matrix, or return None if it would be nearly empty.

    A line is shown if it has several columns or shares a column with another line. A drill of many
    seeded bugs, each with the one fault that reveals it, would fill little more than the diagonal.
    So if too few cells are filled, lines with a single column are omitted.
    """
    lines: dict[tuple[str, str, tuple[str, ...]], dict[tuple[str, str], list[Row]]] = {}
    for row in sorted(rows, key=lambda row: row.place):
        scenario = row.scenario
        line = lines.setdefault((scenario.workload, scenario.system, scenario.bugs), {})
        line.setdefault((cases.faults_text(scenario.nemesis), scenario.substrate), []).append(
            row
        )
    column_uses = Counter(column for line in lines.values() for column in line)
    wide_lines = {key: line for key, line in lines.items() if len(line) > 1}
    adjoining_lines = {
        key: line
        for key, line in lines.items()
        if key in wide_lines or any(column_uses[column] > 1 for column in line)
    }
    for candidates in (adjoining_lines, wide_lines):
        columns = list(dict.fromkeys(column for line in candidates.values() for column in line))
        cell_count = sum(map(len, candidates.values()))
        if cell_count > 1 and _CELLS_PER_SCENARIO_MAX * cell_count >= len(candidates) * len(
            columns
        ):
            scenario_count = sum(
                len(cell) for line in candidates.values() for cell in line.values()
            )
            cells = [
                (k, [line.get(column, []) for column in columns])
                for k, line in candidates.items()
            ]
            return Matrix(columns=columns, lines=cells, beside=len(rows) - scenario_count)
    return None

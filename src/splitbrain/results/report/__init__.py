"""The HTML report: what went wrong, when, under which fault, and how to reproduce it.

    html = build_report(ReportData(result=result, history=history, spec=spec))
    write_report(path, data)

``frame`` pairs invocations with completions. ``operation_charts``, ``roles`` and ``clocks`` draw
the charts as ``strips`` on a shared time axis. ``cards`` explains each anomaly with the possible
``states``, a ``picture``, the ``versions`` of its key, and ``advice``. ``tables`` and ``problems``
build the other sections. ``embed`` packs the operations into the page for search and zoom.
``build`` combines the parts and keeps each within its ``size_limits``.

The report is one self-contained file. Its charts are SVG, with a small script for panning and
zooming. It therefore works without JavaScript, follows the reader's light or dark theme, can be
printed, and takes about 100 KB, whereas a charting library alone would take 1.3 MB.
"""

from __future__ import annotations

from splitbrain.results.report.build import build_report, write_report
from splitbrain.results.report.cards import CARDS_MAX
from splitbrain.results.report.page import ReportData

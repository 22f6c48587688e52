"""The report, one offline HTML file: what broke, when, under which fault, and how to repeat it.

    html = build_report(ReportData(result=result, history=history, spec=spec))
    write_report(path, data)

``frame`` pairs invocations with completions.  ``operation_charts``, ``roles`` and ``clocks`` draw the
charts, as ``strips`` on one time axis.  ``cards`` explain anomalies by possible ``states``, a
``picture``, the ``versions`` of a key, and ``advice``.  ``tables`` and ``problems`` have the other
sections.  ``embed`` packs the operations into the page for search and zoom.  ``build`` combines
everything, each part within its ``size_limits``.

The charts are SVG, with a small script that only moves their view.  So the page works without
JavaScript, follows the reader's light or dark scheme, can be printed, and has some 100 KB, where a
charting library alone would have 1.3 MB.
"""

from __future__ import annotations

from splitbrain.results.report.build import build_report, write_report
from splitbrain.results.report.cards import CARDS_MAX
from splitbrain.results.report.page import ReportData

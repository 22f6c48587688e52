"""Trends: how verdicts and figures of a workload or a drill change from run to run.

    series     runs with the same settings
    verdicts   the first bad run after good ones
    shifts     figures that moved more than chance explains
    words      both in sentences
    charts     both as a drawing

The input is the entries of ``results.store_index``; no run directory is opened.
"""

from splitbrain.results.trends.page import trend_page

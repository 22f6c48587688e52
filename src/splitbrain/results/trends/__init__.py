"""Trends: how verdicts and figures of a workload or a drill change from run to run.

The input is the entries of ``results.store_index``; no run directory is opened.
"""

from splitbrain.results.trends.page import trend_page

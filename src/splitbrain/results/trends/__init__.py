"""Trends: how the verdicts and figures of a workload or drill change from run to run.

They are computed from the entries of ``results.store_index``, without opening any run directory.
"""

from splitbrain.results.trends.page import trend_page

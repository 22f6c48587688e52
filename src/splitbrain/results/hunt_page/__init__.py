"""The page of a directory of hunts: its findings, and the places that were reached or not.

It needs no script and loads nothing.
"""

from splitbrain.results.hunt_page.page import Campaign, ListedFinding, hunt_page

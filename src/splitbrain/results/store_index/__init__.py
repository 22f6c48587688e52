"""A search index of the runs, drills, experiments, hunts and sweeps in a results directory.

index = StoreIndex(Path("store"))
index.refresh()
for entry in index.search("system:etcd verdict:invalid").entries:
    print(entry.path, entry.sentence)
"""

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.store_index.index import SearchPage, StoreIndex

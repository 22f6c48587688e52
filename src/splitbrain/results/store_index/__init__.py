"""A search index of a store: its runs, drills, experiments and hunts, newest first.

index = StoreIndex(Path("store"))
index.refresh()
for entry in index.search("system:etcd verdict:invalid").entries:
    print(entry.path, entry.sentence)
"""

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.store_index.index import SearchPage, StoreIndex

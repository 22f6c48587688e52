"""Durability: every acknowledged write must be in the final reads, whatever the isolation level.

Levels without real time, such as serializable, allow a read to miss any write.  A database that loses
its last commits in a crash satisfies them, because the final reads can be ordered before those commits.
So a run checks durability separately.

data_types.py   which acknowledged writes a value is missing: lists, registers, counters, balances
ledger.py       the writes of a history, and each node's last read of each key
checker.py      the verdict: lost, only late, or unknown
last_reads.py   for history files: how many writes the last reads are missing
"""

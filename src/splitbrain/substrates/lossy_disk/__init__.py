"""The *lossy disk*, a file system that can discard unsynced data to simulate a power loss.

On an ordinary file system, a killed process loses nothing, because its writes are still in the page
cache. On a lossy disk, a FUSE process holds the writes instead. It copies them to the backing
directory only on ``fsync``, or when they are old enough for background writeback. The backing
directory therefore always contains what a power loss would leave behind::

    python -m splitbrain.substrates.lossy_disk BACKING MOUNTPOINT CONTROL_SOCKET

- ``inode``: inodes with their synced and unsynced data, directory entries, and metadata changes.
- ``journal``: decides when a change becomes durable, and applies it to the backing directory.
- ``disk``: the file tree, its operations and its faults, independent of FUSE.
- ``calls``: holds a program at a disk call, so that a fault can strike there.
- ``filesystem``: the thin adapter between that tree and FUSE.
- ``__main__``: the file system process and its commands.
- ``client``: sends those commands, and starts the process on this machine.
"""

"""A file system for a node's data directory that can lose what was not synced, like a power loss.

On an ordinary file system a killed process loses nothing, because the kernel still has its writes.
Here a process of ours has them (FUSE), and only an ``fsync`` or their age writes them to the directory
below the mount.  So that directory, BACKING, has what a power loss would leave::

    python -m splitbrain.substrates.lossy_disk BACKING MOUNTPOINT CONTROL_SOCKET

- ``inode``: inodes with their synced and unsynced bytes, directory entries, and their changes.
- ``journal``: decides when a change becomes durable, and applies it to BACKING.
- ``disk``: the tree of files, its operations and its faults, independent of FUSE.
- ``filesystem``: the thin layer between that tree and FUSE.
- ``__main__``: the process, and the commands that it accepts.
- ``client``: sends these commands, and starts the process on this machine.
"""

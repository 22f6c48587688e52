"""A file system for a node's data directory that can lose what was not synced, like a power loss.

On an ordinary file system a killed process loses nothing, because the kernel still has its writes.
Here a process of ours has them (FUSE), and only an ``fsync`` or their age writes them to the directory
below the mount.  So that directory, BACKING, has what a power loss would leave::

    python -m splitbrain.substrates.lossy_disk BACKING MOUNTPOINT CONTROL_SOCKET

- ``content``: the bytes of one file, synced and unsynced.
- ``inode``: inodes, directory entries and their changes.
- ``backing``: applies changes to BACKING.
- ``journal``: decides when a change becomes durable.
- ``disk``: the tree of files and its operations, independent of FUSE.
- ``faults``: syncs that are slow or fail, and a full disk.
- ``filesystem``: the thin layer between the last two and FUSE.
- ``__main__``: the process, and the commands that it accepts.
- ``client``: sends these commands.
- ``mounted``: starts the process on this machine, and ends it.
"""

"""Helpers shared by the substrates, for processes, cgroups, mounts and private directories."""

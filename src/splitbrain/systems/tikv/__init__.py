"""An existing TiKV cluster, reached by the addresses of its placement driver."""

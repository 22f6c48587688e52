"""Tests an existing TiKV cluster, given the addresses of its placement driver."""

"""Executes a hunt's tasks on a Dask cluster."""

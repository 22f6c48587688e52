"""Checks transactions against their timestamps, the stored records and the clients' observations."""

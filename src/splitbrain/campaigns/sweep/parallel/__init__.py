"""Runs attempts on several copies of the application, as far as the machine has room."""

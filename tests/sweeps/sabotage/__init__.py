"""Small applications that retry a write, each with an idempotent twin. See ``test_sabotage.py``."""

"""The systems under test, with one module or package for each database."""

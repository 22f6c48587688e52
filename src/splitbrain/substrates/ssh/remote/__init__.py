"""Code that runs on SSH hosts. It must work with only the Python 3.9 standard library."""

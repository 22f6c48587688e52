"""The first release's SQL functions, as adapters over ``sql``.  The servers do not use them.

``names.txt`` gives them their old module names.  They take sqlglot's trees, turn these back into SQL,
and pass that to the engine, which gives MariaDB's result or rejects it.
"""

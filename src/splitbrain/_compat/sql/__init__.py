"""The SQL functions of the first release, as adapters over ``sql``. The servers do not use them.

``names.txt`` makes them available under their old module names. They accept sqlglot trees, convert
the trees back to SQL text, and pass the text to the engine. The engine either returns the same
result as MariaDB or rejects the statement.
"""

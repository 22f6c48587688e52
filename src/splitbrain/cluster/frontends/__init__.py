"""MySQL and MongoDB front ends for minitikv, which share one set of tables.

Each module imports only those listed below it::

    serving         starts the front ends for ``splitbrain up`` and checks their addresses
    mysql           the MySQL protocol: authentication, commands and responses
    mysql_packets   MySQL packet encoding (no I/O)
    mongo           the MongoDB protocol: connections, authentication and dispatch
    mongo_sessions  MongoDB transactions and retryable writes
    collections     MongoDB's document and collection commands
    mongo_fields    the allowlist of MongoDB commands and their fields (no I/O)
    documents       in-memory document queries, and conversion to and from rows (no I/O)
    messages        MongoDB message encoding and authentication (no I/O)
    sql, mql        the supported subsets of SQL and of the MongoDB query language
    tables          the storage format of rows and documents, and session transactions
    sockets         accepts connections, with optional TLS
"""
